"""Admission control: limits, priorities and fair sharing across the executions of an engine. No I/O or clock access."""
