"""The state machine of one peer: `Replica.handle` dispatches a stimulus to its components and returns effects.

This package does no I/O. `coterie.node.peer` executes the effects.
"""
