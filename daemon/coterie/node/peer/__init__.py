"""The runtime of one peer: passes each stimulus to the replica, saves the resulting events, then executes the effects.

All decisions that peers must agree on are made in `coterie_protocols`.
"""
