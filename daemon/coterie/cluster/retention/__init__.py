"""Limits and reports the disk usage of runs. All decisions are local and do not affect other peers."""
