"""Derives runs, tasks and concurrency groups from events, and decides which tasks this peer claims, starts and stops.

This package executes nothing itself. It only returns effects.
"""
