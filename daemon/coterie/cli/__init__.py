"""The command-line interface. Commands are loaded on demand, because every imported module slows down startup.

Commands talk to a daemon only through its control socket, and import neither the peer nor its adapters.
"""
