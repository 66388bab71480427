"""The low-level client of the control API, used by the CLI and by `coterie.Client`.

It imports only the standard library, so that it loads quickly.
"""
