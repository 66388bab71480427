"""Orders the jobs of a run: needs, matrices, called workflows, concurrency groups and fail-fast.

`run_machine.py` makes the decisions, and `workflow_run.py` executes them.
"""
