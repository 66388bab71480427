"""Assembles, starts and installs the daemon, and runs workflows without one (`local/`)."""
