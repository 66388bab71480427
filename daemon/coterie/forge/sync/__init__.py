"""Decides which repositories this machine polls, and when: the added ones and those of the configured owners.

`service.py` is the entry point. It also runs the poller of watched directories.
"""
