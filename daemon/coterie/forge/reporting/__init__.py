"""Reporting of job results for pushed commits to the forge that hosts the repository.

This package only reads runs, so a failure to report never fails a run.
"""
