"""Decides which member claims a task, and for how long it holds the claim."""
