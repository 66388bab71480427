"""Applies the deadlock rule of `group_rules` to the runs of a coterie, and builds the cancel (SPEC.md, 7.3)."""

from collections.abc import Iterator
from functools import partial

from coterie_protocols.clock.ops import Cancel
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.concurrency.group_rules import Wait, explain_cycle, find_yielding_wait
from coterie_protocols.scheduling.concurrency.groups import ConcurrencyGroups, Participant, Preemption
from coterie_protocols.scheduling.tasks.task import TaskView


def break_deadlock(groups: ConcurrencyGroups, name: str, authority: Authority) -> Preemption | None:
    """Return the cancel that ends a deadlock on which the holder of a group depends, or None if there is none."""
    holder = groups.get_holder(name, authority)
    wait = None if holder is None else find_yielding_wait(holder, partial(_iterate_waits, groups, authority))
    if wait is None:
        return None
    run, spec = wait.holder.run, wait.job.spec
    reason = explain_cycle(wait.group, wait.blocker.describe(run), wait.holder.describe(run))
    cancel = Cancel(run.id, reason, spec.id, waiting=wait.job.state.first_claim is None)
    # `AutomaticCancels` accepts a cancel from any member only if the task yields its place in its own group.
    if cancel.waiting and spec.group is not None and spec.group.name == wait.group and wait.blocker.run is not run:
        return Preemption(wait.blocker, cancel)
    return Preemption(wait.holder, cancel, needs_owner=True)


def _iterate_waits(
    groups: ConcurrencyGroups, authority: Authority, holder: Participant
) -> Iterator[Wait[Participant, TaskView]]:
    run = holder.run
    if len(run.groups) == 1:
        return  # the only group that it could wait for is the one that it holds
    assert run.submission is not None, "only submitted runs have a group"
    arrival = run.submission.header.lamport, run.id
    if not holder.task:
        tasks = [spec.id for spec in run.specs.values() if spec.group is not None]
    else:
        tasks = [holder.task, *(run.get_dependents(holder.task) if run.specs[holder.task].role == "lock" else ())]
    for view in (run.get_view(task, authority) for task in tasks):
        if view.ready and (blocker := groups.find_blocker(run, view.spec, authority)) is not None:
            yield Wait(holder, view, view.spec.id, blocker.group.name, blocker, arrival)
