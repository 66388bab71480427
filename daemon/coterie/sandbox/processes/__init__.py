"""Supervises the processes of jobs and engines, so that none outlives its job or this program.

`foreman`, `supervisor` and what they import run in interpreters of their own, with the standard library alone.
"""
