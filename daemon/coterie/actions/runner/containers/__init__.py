"""Runs jobs, services and actions in containers, using the local Podman or Docker."""
