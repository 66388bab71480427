"""Backup of a machine to a single archive, and restore. The daemon does not import this package."""
