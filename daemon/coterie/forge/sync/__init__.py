"""Synchronization with repositories on a forge, on behalf of all members, so that their tagged workflows run in the
coterie.

A tag only requests a run. Nothing runs unless this machine's policy allows it.
"""
