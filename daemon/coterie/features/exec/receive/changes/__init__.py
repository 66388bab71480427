"""Applies the changes of `--apply`, and creates the branches of `--branch`."""
