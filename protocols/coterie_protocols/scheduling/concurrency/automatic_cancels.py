"""Recognizes cancels that a concurrency group or a schedule requires. Any member may write such a cancel for any run.

A cancel is evaluated only against its causal past, so all peers agree regardless of the order in which events arrive.
The rules here must accept every cancel that `ConcurrencyGroups.find_preemptions` produces. A cancel that had no effect
would be written again forever.
"""

from bisect import bisect_left, insort
from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import Cancel, ConcurrencyGroup, Expand, RunId, Submit, TaskSpec
from coterie_protocols.clock.submission import RULES_V4
from coterie_protocols.encoding import Cid

SCHEDULE: Final = "schedule"
"""The event name of scheduled runs."""


@dataclass(frozen=True, slots=True)
class _GroupReference:
    """A run, or one of its tasks if `task` is set, that names a concurrency group in the event `cid`.

    `arrival` orders the submission among other submissions. It is None for participants that may arrive later than
    their submission: tasks with needs, and matrix combinations.
    """

    cid: Cid
    lamport: int
    run: RunId
    task: str
    group: ConcurrencyGroup
    arrival: tuple[int, RunId] | None

    @property
    def sort_key(self) -> tuple[int, Cid]:
        """The order of the events that name the group, oldest first."""
        return self.lamport, self.cid


class AutomaticCancels:
    """An index of the concurrency groups and scheduled runs that can justify a cancel."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._references_by_group: dict[str, list[_GroupReference]] = {}
        self._references_by_task: dict[tuple[RunId, str], list[_GroupReference]] = {}
        self._scheduled: dict[Cid, tuple[int, set[str]]] = {}
        self._justified: dict[tuple[Cid, RunId, str], bool] = {}

    def rebind(self, clock: Clock) -> None:
        """Use `clock`, which has taken over the contents of the previous one."""
        self._clock = clock

    def add_event(self, event: Event) -> None:
        """Index an event that contains cancels, because the scheduled runs that it submits may justify them."""
        submits = [op for op in event.ops if isinstance(op, Submit) and op.event == SCHEDULE]
        workflows = {op.trigger_key.workflow for op in submits if op.trigger_key is not None}
        if workflows:
            self._scheduled[event.cid] = event.header.lamport, workflows

    def add_submission(self, run: RunId, header: Header, op: Submit) -> None:
        """Index the groups that a run and its tasks name."""
        arrival = header.lamport, run
        if op.group is not None:
            self._add_reference(_GroupReference(header.cid, header.lamport, run, "", op.group, arrival))
        for task in op.tasks:
            self._add_task(header, run, task, None if task.needs else arrival)

    def add_expansion(self, header: Header, op: Expand) -> None:
        """Index the groups that the matrix combinations of a deferred task name."""
        for combination in op.tasks:
            self._add_task(header, op.run, combination, None)

    def _add_task(self, header: Header, run: RunId, task: TaskSpec, arrival: tuple[int, RunId] | None) -> None:
        if task.group is not None:
            self._add_reference(_GroupReference(header.cid, header.lamport, run, task.id, task.group, arrival))

    def _add_reference(self, reference: _GroupReference) -> None:
        insort(
            self._references_by_group.setdefault(reference.group.name, []), reference, key=lambda other: other.sort_key
        )
        self._references_by_task.setdefault((reference.run, reference.task), []).append(reference)

    def drop_runs(self, run_ids: AbstractSet[RunId]) -> None:
        self._references_by_group = {
            name: remaining
            for name, references in self._references_by_group.items()
            if (remaining := [value for value in references if value.run not in run_ids])
        }
        self._references_by_task = {
            key: value for key, value in self._references_by_task.items() if key[0] not in run_ids
        }
        horizon_lamport = self._clock.horizon.lamport  # earlier cancels need no justification: see `is_justified`
        self._scheduled = {cid: value for cid, value in self._scheduled.items() if value[0] > horizon_lamport}
        self.clear_cache()

    def clear_cache(self) -> None:
        """Discard the cached results, which depend on the causal past of each cancel."""
        self._justified.clear()

    def is_justified(self, header: Header, op: Cancel, run: tuple[Header, Submit], *, is_ungrouped: bool) -> bool:
        """Return whether a concurrency group or a schedule requires this cancel of `run`.

        `is_ungrouped` means that the target has no group in the run. The index cannot tell, because it also has the
        expansions that were not accepted, which anyone can write.
        """
        horizon, is_partial = self._clock.horizon, self._clock.partial_snapshot is not None
        is_old = run[0].lamport <= horizon.lamport and (not is_partial or horizon.covers(header))
        if is_old and _may_depend_on_pruned_event(op, run[1], is_ungrouped=is_ungrouped):
            return True
        if self._is_replaced_by_schedule(header, op, run[1]):
            return True
        if is_ungrouped:
            return False
        key = header.cid, op.run, op.task
        if key not in self._justified:
            self._justified[key] = self._is_required_by_group(header, op, run[0])
        return self._justified[key]

    def _is_required_by_group(self, header: Header, op: Cancel, submission: Header) -> bool:
        return any(
            self._is_preempted(header, op, reference.group.name, submission)
            for reference in self._references_by_task.get((op.run, op.task), ())
            if reference.cid == submission.cid or self._knows_any(header, [reference])
        )

    def _is_replaced_by_schedule(self, header: Header, op: Cancel, submit: Submit) -> bool:
        """Return whether the event also submits the next scheduled run of the same workflow."""
        if op.task and submit.rules >= RULES_V4:
            return False  # the `work` role suffices to cancel a task, so the new submission may have no effect
        _, workflows = self._scheduled.get(header.cid, (0, set[str]()))
        return submit.event == SCHEDULE and submit.trigger_key is not None and submit.trigger_key.workflow in workflows

    def _is_preempted(self, header: Header, op: Cancel, group: str, submission: Header) -> bool:
        """Return whether the author knew of a possibly newer participant in the group that preempts the target."""
        references = self._references_by_group[group]
        earlier_count = bisect_left(references, header.lamport, key=lambda reference: reference.lamport)
        arrival = submission.lamport, op.run
        competitors = [
            reference
            for reference in references[:earlier_count]
            if (op.waiting or reference.group.cancel_in_progress)
            and (reference.arrival is None or reference.arrival >= arrival)
            and _are_competitors(reference, op)
        ]
        # The author has almost always just received the newest competitor. Trying it first keeps the graph walk short.
        return self._knows_any(header, competitors[-1:]) or self._knows_any(header, competitors)

    def _knows_any(self, header: Header, references: Sequence[_GroupReference]) -> bool:
        """Return whether any of the references is in the causal past of `header`.

        A peer with a partial snapshot assumes that every author knows the events in the snapshot.
        """
        snapshot = self._clock.partial_snapshot
        if snapshot is not None and any(reference.lamport <= snapshot.lamport for reference in references):
            return True
        return self._clock.has_any_ancestor(header, references)


def _may_depend_on_pruned_event(op: Cancel, submit: Submit, *, is_ungrouped: bool) -> bool:
    """Return whether a competitor, the next scheduled run or a shared registration could have permitted the cancel."""
    if submit.rules < RULES_V4 or not is_ungrouped:
        return True
    return not op.task and submit.trigger_key is not None and (submit.event == SCHEDULE or submit.forge_order is None)


def _are_competitors(reference: _GroupReference, op: Cancel) -> bool:
    """Return whether the reference competes with the target of the cancel.

    The target does not compete with itself, and a run does not compete with its own tasks.
    """
    return reference.run != op.run or ("" not in (reference.task, op.task) and reference.task != op.task)
