"""Checks out repositories, and runs Git for that."""
