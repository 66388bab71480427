"""Runs the engine in the daemon: executions with their logs, source trees, metrics and traces.

The rules of an execution are in `coterie.engine`.
"""
