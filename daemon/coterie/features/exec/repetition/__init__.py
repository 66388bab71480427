"""Repeats a list with `--done`: takes the results of an interrupted run, and decides which items run now."""
