"""Delivers the results of a list, and reports its failed items."""
