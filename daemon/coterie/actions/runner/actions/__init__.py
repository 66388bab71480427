"""Resolves and runs the actions that steps use. Built-in actions are in `coterie.actions.runner.built_in`."""
