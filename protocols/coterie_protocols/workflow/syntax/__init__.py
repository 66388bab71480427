"""Parses and validates workflow files and action files."""
