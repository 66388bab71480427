"""Executes GitHub Actions jobs: the runner, its sandbox, and the source trees that jobs check out."""
