"""Reports the jobs of pushed commits to the service that has the repository: GitHub, Gitea or Forgejo.

Reads runs and never changes them: what cannot be reported fails no run.
"""
