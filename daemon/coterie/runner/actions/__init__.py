"""Resolves and runs the actions that steps use. Built-in actions are in `coterie.runner.built_in`."""
