"""Reads the kind of a run from its submission."""

from typing import get_args

from coterie_protocols.clock.ops import RunFacts, Submit
from coterie_protocols.names import BATCH_SUFFIX, DISPATCH_SUFFIX, DISPATCHER_LABEL, ITEMS_SUFFIX, STATE_LABEL
from coterie_protocols.run_kinds import RunKind

_KINDS: dict[str, RunKind] = {kind: kind for kind in get_args(RunKind)}


def read_run_kind(op: Submit) -> RunKind:
    """Return the kind that the submitter has stated, or else the one that the generated names reveal.

    Releases before 0.8.0 state none: not in their runs and registrations, and not when they start a schedule or a rerun
    that has one. The names below are those that they generate, and must not follow later changes.
    """
    facts = op.facts or RunFacts()
    if facts.kind in _KINDS:
        return _KINDS[facts.kind]
    if op.event == "task":  # the labels of a worker task are its tags
        return "workflow"
    keys = {task.job for task in op.tasks}
    dispatchers = [task.job for task in op.tasks if DISPATCHER_LABEL in task.labels]
    if facts.workflow.startswith("exec/") and "command" in keys:
        if dispatchers:
            return "list"
        return "batches" if "command" + BATCH_SUFFIX in keys else "command"
    if not dispatchers:
        return "workflow"
    step = dispatchers[0].removesuffix(DISPATCH_SUFFIX)
    own_keys = {step + suffix for suffix in ("", ITEMS_SUFFIX, DISPATCH_SUFFIX, BATCH_SUFFIX)}
    return "map" if keys <= own_keys else "workflow_with_maps"


def has_batches(op: Submit) -> bool:
    """Return whether a release before 0.8.0 has divided a list or a map of the run into batches."""
    if any(DISPATCHER_LABEL in task.labels for task in op.tasks):
        return False
    keys = {task.job for task in op.tasks if STATE_LABEL in task.labels}
    return any(key.endswith(ITEMS_SUFFIX) and key.removesuffix(ITEMS_SUFFIX) + BATCH_SUFFIX in keys for key in keys)
