"""Peer-to-peer messages, signed peer records, and clock synchronization.

This package performs no I/O; it returns effects.
"""
