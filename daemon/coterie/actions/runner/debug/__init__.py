"""Pauses a job at a step, and serves shells, commands and retries while it is paused."""
