"""Declares, loads and validates the settings. `declarations.py` has those of the core.

Only `app`, `api`, `cli` and the features import this package. Other packages receive values as arguments.
"""
