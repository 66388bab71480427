"""Turns a parsed workflow into the tasks of a run."""
