"""The daemon's user-facing operations: submitting, querying and rerunning runs, storing secrets, and triggers.

This package is independent of HTTP and the CLI. It modifies the clock only through `coterie.node`.
"""
