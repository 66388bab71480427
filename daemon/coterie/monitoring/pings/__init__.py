"""Dead man's pings: signs of life for a service outside, which raises the alarm when they stay away.

A coterie that is off can tell nobody that it is, and a schedule that never starts fails no run.
"""
