"""Runs engine workflows on the peers of a coterie, either as one job per step or as a single job.

`document.py` translates a workflow on the submitting peer. `coterie.engine.remote_step` runs on the peer that claims a
job.
"""
