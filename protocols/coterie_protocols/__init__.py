"""The logic that all peers must agree on. It is synchronous and deterministic, and performs no I/O.

Time, randomness and keys are passed in as arguments. The top-level modules are shared by all subpackages.
"""
