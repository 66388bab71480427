"""The daemon's API: HTTP over a Unix socket (the control socket), used by all clients.

This package validates and translates requests. `coterie.cluster` and the other services execute them.
"""
