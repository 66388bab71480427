"""Derives the state and the result of a task from its ops."""
