"""Dead man's switch pings: heartbeats to an external service, which raises an alert when they stop.

Pings detect failures that notifications cannot: a coterie that is down cannot report its own outage, and a schedule
that never starts produces no failed run.
"""
