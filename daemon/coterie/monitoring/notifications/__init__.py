"""Tells people outside of the coterie when workflows begin to fail, and when they are fixed.

Reads runs and never changes them: what cannot be sent fails no run, and delays none.
"""
