"""Runs GitHub Actions workflows in this process, without a daemon or a coterie.

Jobs are executed by the same runner that the daemon uses.
"""
