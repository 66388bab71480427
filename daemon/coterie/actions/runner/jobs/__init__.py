"""Runs one job: prepares its directories, contexts and sandbox, runs its steps, and handles cancellation."""
