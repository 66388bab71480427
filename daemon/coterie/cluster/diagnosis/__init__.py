"""Determines why a run failed or is waiting. The CLI, dashboard, agents and notifications only format the result.

`failures` and `waiting` work on views, so both the daemon and its clients use them; keep their imports light.
`scheduling` needs the replica and runs only in the daemon.
"""
