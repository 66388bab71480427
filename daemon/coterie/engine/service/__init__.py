"""Hosts the engine in the daemon: executions with their logs, source trees, metrics and traces.

The execution logic itself is in the other packages of `coterie.engine`.
"""
