"""Resolves and runs the actions that steps use. Built-in actions are in `load_built_in`."""
