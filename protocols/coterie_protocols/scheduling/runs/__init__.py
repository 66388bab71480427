"""Derives the state of a run from its ops."""
