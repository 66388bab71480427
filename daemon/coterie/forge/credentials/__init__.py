"""Tokens and the keys of GitHub Apps."""
