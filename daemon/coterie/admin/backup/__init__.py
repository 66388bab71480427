"""Backs up a machine to one archive, and restores it. The daemon does not import this."""
