"""Polling of local Git repositories to start workflows on push.

Programs named in a repository's Git configuration are never run.
"""
