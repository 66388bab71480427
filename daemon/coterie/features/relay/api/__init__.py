"""Forwards a job's REST and GraphQL requests to the forge."""
