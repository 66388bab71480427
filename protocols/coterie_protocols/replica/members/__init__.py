"""Admits and removes members, and manages their keys and names."""
