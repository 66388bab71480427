"""Concurrency groups, and the cancellations that they require."""
