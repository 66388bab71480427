"""Synchronization of forge repositories, so that their tagged workflows run in the coterie.

For each owner, one member synchronizes on behalf of all. A tag only requests a run: nothing runs unless this machine's
policy allows it.
"""
