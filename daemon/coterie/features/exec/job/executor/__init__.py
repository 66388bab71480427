"""Runs the items of a list in a pilot's sandbox. See `coterie.lists.executor_frames` for its protocol.

`main` sets the machine up, and starts a thread for each `lane`. A lane has its own tree from `trees`, if its items have
files, and packs its `results`. Lanes only prevent accidents: a hostile item can reach its neighbors.
"""
