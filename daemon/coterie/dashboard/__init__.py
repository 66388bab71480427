"""The page of `coterie dashboard`: its port on loopback, who may use it, and the files that a browser loads.

What the page shows comes from the routes of `coterie.api`; nothing here knows what a run is.
"""
