"""Parsing and validation of engine workflow files (`coterie: 1`, in YAML or JSON)."""
