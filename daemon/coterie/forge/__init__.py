"""Polls the repositories of GitHub, Gitea and Forgejo, turns their changes into runs, and reports the results.

This package treats the content of repositories as untrusted input, and never executes it.
"""
