"""Builds spare copies of checkouts and caches, and moves them into place."""
