"""Serves Git and Git LFS to a job."""
