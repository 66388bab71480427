"""Low-level utilities for the local machine: files, standard paths, time, hardware and exception groups.

This package imports no other package of the daemon.
"""
