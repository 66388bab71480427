"""The analyses behind `preflight.py`: what the steps of a job will run, and what this machine provides to them."""

from coterie.features import Feature

FEATURE = Feature()
