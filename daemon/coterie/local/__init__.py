"""Runs GitHub Actions workflows in this process, with neither a daemon nor a coterie.

How a job runs is not decided here: the runner is the daemon's own.
"""
