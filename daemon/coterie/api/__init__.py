"""Serves the control socket: HTTP over a Unix socket, the one API for all clients.

It checks and translates requests; `coterie.service` carries them out.
"""
