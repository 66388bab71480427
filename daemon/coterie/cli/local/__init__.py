"""The command-line side of runs without a daemon."""
