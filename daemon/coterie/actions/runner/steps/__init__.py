"""Runs the steps of a job: evaluates their `if` and templates, runs their scripts, and collects their results."""
