"""The Python client for the local daemon: `from coterie import Client`.

It depends only on the control API, and imports none of the server code.
"""
