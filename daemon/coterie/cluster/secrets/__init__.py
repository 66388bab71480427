"""Stores this machine's secrets, variables and environment protection rules in private files."""
