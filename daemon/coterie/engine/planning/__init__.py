"""Parses, validates and plans workflows: errors, cycles, batches and the critical path. Runs nothing."""
