"""The job that sets a machine up once, and then runs the items that the dispatcher leases to it.

The `action` starts the `executor` in the job's sandbox. The `pilot` drives its lanes, each with a permit from the
`slots` of the machine, and keeps its `reports` until the dispatcher has committed them.
"""
