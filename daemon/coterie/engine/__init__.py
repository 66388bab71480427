"""Durable execution of step graphs on the local machine. The entry point is `engine.WorkflowEngine`.

The engine can be embedded in any program and does not depend on the daemon or its settings. See docs/architecture.md
for its components.
"""
