"""Runs a list in batches that are divided in advance, as release 0.6.0 does. This code is frozen.

It exists for the stored runs and the schedules of that release, for its clients, and for coteries in which only such
machines are online. Fix its faults, but build new features on the queue, in `lists/`.
"""
