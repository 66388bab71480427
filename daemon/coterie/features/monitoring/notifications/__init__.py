"""Notifications to external services when a workflow starts failing and when it is fixed.

This package only reads runs, so a failed notification never fails or delays a run.
"""
