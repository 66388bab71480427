"""Executes GitHub Actions jobs."""
