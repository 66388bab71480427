"""Pulls, builds and stores the container images of jobs."""
