"""Assembles the daemon and sets up its prerequisites: coterie membership, the instance lock and logging.

This package may import any package except `cli`. Only `cli` imports it.
"""
