"""Dead man's switch pings: heartbeats to an external service, which raises an alert when they stop.

They cover what notifications cannot: a coterie that is down cannot report it, and a schedule that never starts has no
failed run.
"""
