"""Selects, validates and seals secrets and variables."""
