"""The web dashboard behind `coterie dashboard`: its loopback server, authentication and static files.

All data comes from the routes of `coterie.api`; this package has no knowledge of runs.
"""
