"""Runs several real daemons on this machine for experiments and tests. They behave like any user's daemon."""
