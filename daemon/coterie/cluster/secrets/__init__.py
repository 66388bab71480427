"""Keeps the secrets, variables and rules of environments of this machine's user, in private files."""
