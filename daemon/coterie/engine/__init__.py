"""Durable execution of step graphs on the local machine. The entry point is `engine.WorkflowEngine`.

The engine can be embedded in any program and does not depend on the daemon or its settings.

`planning/` builds a plan. `machine/` and `admission/` are pure state machines, whose decisions `executor/` saves in
`journal/` before it acts on them. `service/` hosts the engine in the daemon.
"""
