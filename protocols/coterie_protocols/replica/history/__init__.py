"""Prunes, transfers and replaces the stored history."""
