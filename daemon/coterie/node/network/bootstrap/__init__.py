"""Finds peers at startup and when too few are connected, trying each method in turn.

This package does not maintain connections.
"""
