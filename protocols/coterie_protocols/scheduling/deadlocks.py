"""Finds holders of concurrency groups that wait for each other, and selects the task to cancel (SPEC.md, 7.3).

A run or a called workflow holds its group until all of its tasks have ended. Two of them deadlock if each has a task
that needs the other's group.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from coterie_protocols.clock.ops import Cancel, RunId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.groups import ConcurrencyGroups, Participant, Preemption
from coterie_protocols.scheduling.task import TaskView

_HolderKey = tuple[RunId, str]


@dataclass(frozen=True, slots=True)
class _Wait:
    """A ready task that `holder` needs in order to finish, and that cannot start before `blocker` has finished."""

    holder: Participant
    task: TaskView
    blocker: Participant


def break_deadlock(groups: ConcurrencyGroups, name: str, authority: Authority) -> Preemption | None:
    """Return the cancel that ends a deadlock on which the holder of a group depends, or None if there is none.

    As in every group, the older run yields.
    """
    holder = groups.get_holder(name, authority)
    cycle = [] if holder is None else _find_cycle(groups, holder, authority)
    if not cycle:
        return None
    wait = min(cycle, key=lambda item: (_get_run_arrival(item.holder), item.task.spec.id))
    run, spec, group = wait.holder.run, wait.task.spec, wait.blocker.group.name
    reason = f"deadlock: concurrency group {group} is held by {wait.blocker}, which is waiting for {wait.holder}"
    cancel = Cancel(run.id, reason, spec.id, waiting=wait.task.state.first_claim is None)
    # `AutomaticCancels` accepts a cancel from any member only if the task yields its place in its own group.
    if cancel.waiting and spec.group is not None and spec.group.name == group and wait.blocker.run is not run:
        return Preemption(wait.blocker, cancel)
    return Preemption(wait.holder, cancel, needs_owner=True)


def _get_run_arrival(participant: Participant) -> tuple[int, RunId]:
    run = participant.run
    assert run.submission is not None, "only submitted runs have a group"
    return run.submission.header.lamport, run.id


def _find_cycle(groups: ConcurrencyGroups, start: Participant, authority: Authority) -> list[_Wait]:
    """Search depth first, and return the waits of the first cycle."""
    path: list[_Wait] = []
    stack = [_iterate_waits(groups, start, authority)]
    visited: set[_HolderKey] = {start.key}
    while stack:
        wait = next(stack[-1], None)
        if wait is None:
            del stack[-1], path[-1:]
        elif wait.blocker.key not in visited:
            visited.add(wait.blocker.key)
            path.append(wait)
            stack.append(_iterate_waits(groups, wait.blocker, authority))
        elif wait.blocker.key in (keys := [item.holder.key for item in (*path, wait)]):
            return [*path, wait][keys.index(wait.blocker.key) :]
    return []


def _iterate_waits(groups: ConcurrencyGroups, holder: Participant, authority: Authority) -> Iterator[_Wait]:
    run = holder.run
    if len(run.groups) == 1:
        return  # the only group that it could wait for is the one that it holds
    if not holder.task:
        tasks = [spec.id for spec in run.specs.values() if spec.group is not None]
    else:
        tasks = [holder.task, *(run.get_dependents(holder.task) if run.specs[holder.task].role == "lock" else ())]
    for view in (run.get_view(task, authority) for task in tasks):
        if view.ready and (blocker := groups.find_blocker(run, view.spec, authority)) is not None:
            yield _Wait(holder, view, blocker)
