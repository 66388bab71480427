"""Keeps members with an older release, which may join at any time, from claiming tasks that they would mishandle.

Such a member would start a protected task without a grant, run a whole called workflow for one of its tasks,
ignore the restrictions of a debug run, and find no files in a source tree that has only a Git pack.
"""

from collections.abc import Iterable
from dataclasses import replace

from coterie_protocols.clock.ops import RULES_V3, Submit, TaskSpec
from coterie_protocols.names import EXPANSION_LABEL, RELEASE_LABEL
from coterie_protocols.scheduling.authority.approval import get_gate
from coterie_protocols.scheduling.authority.ref_scopes import has_branch_authority
from coterie_protocols.scheduling.named_state.reservation import reserve_state_task


def reserve_tasks(run: Submit, tasks: Iterable[TaskSpec]) -> tuple[TaskSpec, ...]:
    """Add RELEASE_LABEL to tasks of `run` if it has protected tasks or calls, is a debug run, or is reserved.

    Only approvers claim gates anyway. A debug run also loses fail-fast, which would cancel its paused jobs.
    """
    if run.facts is not None and has_branch_authority(run.facts.ref, run.facts.provenance):
        # Release 0.6.0 gives every run of a pull request the named state that its unmerged head has written.
        tasks = map(reserve_state_task, tasks)
    if run.is_debug:
        tasks = [replace(task, fail_fast=False) for task in tasks]
    is_affected = (
        run.is_debug or run.guarantee == "at-most-once" or any(task.protected or task.role for task in run.tasks)
    )
    is_reserved = run.source is not None and all(RELEASE_LABEL in task.labels for task in run.tasks)
    if not is_reserved and (run.rules < RULES_V3 or not is_affected):
        return tuple(tasks)
    reserves_placeholders = any(EXPANSION_LABEL in task.labels for task in run.tasks)
    return tuple(task if get_gate(task) else _add_labels(task, reserves_placeholders) for task in tasks)


def reserve_run(run: Submit) -> Submit:
    """Reserve all tasks of a run, including those that replace its placeholders.

    Release 0.3.0 does not know this kind of reservation, so it must not expand a placeholder.
    """
    return replace(run, tasks=tuple(_add_labels(task, reserves_placeholders=True) for task in run.tasks))


def _add_labels(task: TaskSpec, reserves_placeholders: bool) -> TaskSpec:
    is_placeholder = reserves_placeholders and task.is_expandable and not get_gate(task)
    labels = (RELEASE_LABEL, EXPANSION_LABEL) if is_placeholder else (RELEASE_LABEL,)
    return replace(task, labels=(*task.labels, *(label for label in labels if label not in task.labels)))
