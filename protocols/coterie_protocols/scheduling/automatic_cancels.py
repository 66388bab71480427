"""Recognizes cancels that a concurrency group or a schedule requires. Any member may write these, for any run.

A cancel is evaluated only against its causal past, so all peers agree regardless of the order in which events arrive.
The rules here must accept every cancel that `ConcurrencyGroups.find_preemptions` produces: a cancel that had no effect
would be written again forever.
"""

from bisect import bisect_left, insort
from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import Cancel, Expand, Group, RunId, Submit, TaskSpec
from coterie_protocols.encoding import Cid

SCHEDULE: Final = "schedule"
"""The event name of scheduled runs."""


@dataclass(frozen=True, slots=True)
class _Entrant:
    """A run, or one of its tasks if `task` is set, that names a concurrency group in the event `cid`.

    `arrival` orders the submission among other submissions. It is None for participants that may arrive later than
    their submission: tasks with needs, and matrix combinations.
    """

    cid: Cid
    lamport: int
    run: RunId
    task: str
    group: Group
    came: tuple[int, RunId] | None

    @property
    def age(self) -> tuple[int, Cid]:
        """The order of the events that name the group, oldest first."""
        return self.lamport, self.cid


class AutomaticCancels:
    """An index of the concurrency groups and scheduled runs that can justify a cancel."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._entrants: dict[str, list[_Entrant]] = {}
        self._groups_of: dict[tuple[RunId, str], list[_Entrant]] = {}
        self._scheduled: dict[Cid, tuple[int, set[str]]] = {}
        self._covered: dict[tuple[Cid, RunId, str], bool] = {}

    def take(self, event: Event) -> None:
        """Index an event that contains cancels, because the scheduled runs that it submits may justify them."""
        submits = [op for op in event.ops if isinstance(op, Submit) and op.event == SCHEDULE]
        workflows = {op.occasion.workflow for op in submits if op.occasion is not None}
        if workflows:
            self._scheduled[event.cid] = event.header.lamport, workflows

    def submit(self, run: RunId, header: Header, op: Submit) -> None:
        """Index the groups that a run and its tasks name."""
        arrival = header.lamport, run
        if op.group is not None:
            self._enter(_Entrant(header.cid, header.lamport, run, "", op.group, arrival))
        for task in op.tasks:
            self._name(header, run, task, None if task.needs else arrival)

    def expand(self, header: Header, op: Expand) -> None:
        """Index the groups that the matrix combinations of a deferred task name."""
        for combination in op.tasks:
            self._name(header, op.run, combination, None)

    def _name(self, header: Header, run: RunId, task: TaskSpec, arrival: tuple[int, RunId] | None) -> None:
        if task.group is not None:
            self._enter(_Entrant(header.cid, header.lamport, run, task.id, task.group, arrival))

    def _enter(self, reference: _Entrant) -> None:
        insort(self._entrants.setdefault(reference.group.name, []), reference, key=lambda other: other.age)
        self._groups_of.setdefault((reference.run, reference.task), []).append(reference)

    def forget(self, run_ids: AbstractSet[RunId]) -> None:
        self._entrants = {
            name: remaining
            for name, references in self._entrants.items()
            if (remaining := [value for value in references if value.run not in run_ids])
        }
        self._groups_of = {key: value for key, value in self._groups_of.items() if key[0] not in run_ids}
        horizon_lamport = self._clock.cut.lamport  # earlier cancels need no justification: see `is_justified`
        self._scheduled = {cid: value for cid, value in self._scheduled.items() if value[0] > horizon_lamport}
        self.judge_again()

    def judge_again(self) -> None:
        """Discard the cached results, which depend on the causal past of each cancel."""
        self._covered.clear()

    def cover(self, header: Header, op: Cancel, run: tuple[Header, Submit]) -> bool:
        """Return whether a concurrency group or a schedule requires this cancel of `run`."""
        horizon, is_partial = self._clock.cut, self._clock.excerpt is not None
        if run[0].lamport <= horizon.lamport and (not is_partial or horizon.covers(header)):
            return True  # the justifying event may have been pruned
        key = header.cid, op.run, op.task
        if key not in self._covered:
            self._covered[key] = self._is_for_next_time(header, run[1]) or self._is_for_group(header, op, run[0])
        return self._covered[key]

    def _is_for_group(self, header: Header, op: Cancel, submission: Header) -> bool:
        return any(
            self._gives_way(header, op, reference.group.name, submission)
            for reference in self._groups_of.get((op.run, op.task), ())
            if reference.cid == submission.cid or self._knows_any(header, [reference])
        )

    def _is_for_next_time(self, header: Header, submit: Submit) -> bool:
        """Return whether the event also submits the next scheduled run of the same workflow."""
        _, workflows = self._scheduled.get(header.cid, (0, set[str]()))
        return submit.event == SCHEDULE and submit.occasion is not None and submit.occasion.workflow in workflows

    def _gives_way(self, header: Header, op: Cancel, group: str, submission: Header) -> bool:
        """Return whether the author knew of a possibly newer participant in the group that preempts the target."""
        references = self._entrants[group]
        earlier_count = bisect_left(references, header.lamport, key=lambda reference: reference.lamport)
        arrival = submission.lamport, op.run
        competitors = [
            reference
            for reference in references[:earlier_count]
            if (op.waiting or reference.group.cancel_in_progress)
            and (reference.came is None or reference.came >= arrival)
            and _are_rivals(reference, op)
        ]
        # The author has almost always just received the newest one, so trying it first keeps the graph walk short.
        return self._knows_any(header, competitors[-1:]) or self._knows_any(header, competitors)

    def _knows_any(self, header: Header, references: Sequence[_Entrant]) -> bool:
        """Return whether any of the references is in the causal past of `header`.

        A peer with a partial snapshot assumes that every author knows the events in the snapshot.
        """
        snapshot = self._clock.excerpt
        if snapshot is not None and any(reference.lamport <= snapshot.lamport for reference in references):
            return True
        return self._clock.knows_any(header, references)


def _are_rivals(reference: _Entrant, op: Cancel) -> bool:
    """Return False if the reference is the target itself, or if one is a run and the other is a task of that run."""
    return reference.run != op.run or ("" not in (reference.task, op.task) and reference.task != op.task)
