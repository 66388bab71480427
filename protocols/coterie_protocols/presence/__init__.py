"""Failure detection and announcements. Liveness affects only how long peers wait, never who may claim a task."""
