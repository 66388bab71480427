"""Determines why a run failed or is waiting. The CLI, dashboard, agents and notifications only format the result.

Both the daemon and its clients use `failures` and `waiting`, so keep their imports light.
`scheduling` needs the replica and runs only in the daemon.
"""
