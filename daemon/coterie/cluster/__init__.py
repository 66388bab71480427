"""Does what users ask of a daemon: submits, shows and repeats runs, keeps secrets, starts workflows by events.

It knows nothing of HTTP or commands, and changes the clock through `coterie.peer` alone.
"""
