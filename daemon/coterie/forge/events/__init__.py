"""Derives the events of a repository from its changes, and finds out who caused them."""
