"""Starts and stops several real daemons on this machine, for trials and tests. They run as any user's daemon does."""
