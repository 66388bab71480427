"""What a run is to its user. Every kind is submitted as a workflow, whose jobs do not show the intent."""

from typing import Final, Literal

RunKind = Literal["workflow", "workflow_with_maps", "map", "command", "list", "batches"]
"""
- `workflow`: jobs that the user has written, in YAML or as the steps of a Python workflow.
- `workflow_with_maps`: a Python workflow that has distributed maps among other steps.
- `map`: one distributed map of a Python function, and nothing else.
- `command` and `list`: `coterie exec` without and with items.
- `batches`: a list that was divided into jobs. Only stored runs have this kind.

A submitter can state any kind, so it selects only how a run is presented and found. It grants nothing.
"""
EXEC_KINDS: Final[frozenset[RunKind]] = frozenset({"command", "list", "batches"})
QUEUE_KINDS: Final[frozenset[RunKind]] = frozenset({"list", "map"})
"""The runs that consist of one queue of items."""
