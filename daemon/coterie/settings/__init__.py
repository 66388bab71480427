"""Loads and validates the settings. config/coterie.yaml documents all of them.

Only `app` and `cli` import this package. Other packages receive values as arguments.
"""
