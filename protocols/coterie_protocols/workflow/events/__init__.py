"""Decides whether an event triggers a workflow."""
