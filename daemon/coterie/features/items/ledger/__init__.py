"""The state machine that makes all decisions about items. It does no I/O, and the time is an argument.

The `ledger` turns the requests of lanes into `leases`. It takes the items from the `backlog`, or from a lane's `group`,
and judges the `machines` by their failures.
"""
