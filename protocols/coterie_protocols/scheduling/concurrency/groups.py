"""Concurrency groups: only one run or task of a group may proceed at a time, across all peers.

The holder of a group is a function of the set of events. The participant that started first holds the group. If none
has started, the earliest submitted run holds it. If there is no such run, the task whose needs finished first holds it.
Partitioned peers may start several participants. Their running tasks continue, but only the first participant starts
new tasks.

`find_preemptions` reports the participants that must be cancelled. A preemption takes effect once a member writes the
`Cancel` op.
"""

from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from coterie_protocols.clock.ops import Cancel, ConcurrencyGroup, RunId, TaskSpec
from coterie_protocols.encoding import Cid
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.authority.approval import has_unevaluated_condition
from coterie_protocols.scheduling.concurrency.group_rules import explain_preemption, explain_wait
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_tasks import blocks_dependents
from coterie_protocols.scheduling.tasks.task import TaskView

ArrivalOrder = tuple[int, RunId, int]
"""(Lamport time, run, position in the run). The greatest value is the newest."""


@dataclass(frozen=True, slots=True)
class Participant:
    """A run, or one of its tasks if `task` is set, that holds or waits for a group. `first_claim` marks its start."""

    run: Run
    task: str
    group: ConcurrencyGroup
    arrival: ArrivalOrder
    first_claim: tuple[int, Cid] | None

    @property
    def key(self) -> tuple[RunId, str]:
        return self.run.id, self.task

    def __hash__(self) -> int:
        return hash(self.key)

    def __str__(self) -> str:
        return f"{self._get_job_id()} of run {self.run.id}" if self.task else f"run {self.run.id}"

    def describe(self, viewer: Run) -> str:
        """Return the participant's name in a message about `viewer`."""
        return self._get_job_id() if self.task and self.run is viewer else str(self)

    def _get_job_id(self) -> str:
        """Return the task's ID. Users do not see locks, so a lock has the ID of its calling job."""
        spec = self.run.specs.get(self.task)
        return spec.callers[-1] if spec is not None and spec.role == "lock" and spec.callers else self.task


@dataclass(frozen=True, slots=True)
class Preemption:
    """A cancel that the submitter of `by` has to write. Unless `needs_owner` is set, another member may do so too."""

    by: Participant
    cancel: Cancel
    needs_owner: bool = False


class ConcurrencyGroups:
    """The runs that hold or wait for each group. `watch` must be called whenever a run changes."""

    def __init__(self) -> None:
        self._live: dict[str, dict[RunId, Run]] = {}
        self._holders: dict[str, Participant | None] = {}

    def watch(self, run: Run) -> None:
        """Record that a run has changed."""
        self._holders.clear()
        for name in run.groups:
            self._live.setdefault(name, {})[run.id] = run

    def drop_runs(self, run_ids: AbstractSet[RunId]) -> None:
        self._holders.clear()
        self._live = {
            name: remaining
            for name, runs in self._live.items()
            if (remaining := {id: run for id, run in runs.items() if id not in run_ids})
        }

    def get_holder(self, name: str, authority: Authority) -> Participant | None:
        """Return the participant that may proceed."""
        if name not in self._holders:
            runs, tasks = self._get_run_participants(name, authority), self._get_task_participants(name, authority)
            contenders = [*runs, *(task for task in tasks if task.first_claim)]
            first = min(contenders, key=_get_precedence, default=None)
            if first is None:  # a task whose run is waiting for another group must not block this group
                waiting = [task for task in tasks if self._find_run_blocker(task.run, authority) is None]
                first = min(waiting, key=_get_precedence, default=None)
            self._holders[name] = first
        return self._holders[name]

    def get_wait_reason(self, run: Run, spec: TaskSpec, authority: Authority) -> str:
        """Return why a ready task, or a claimed task that has not started, must wait. Return "" if it may proceed."""
        blocker = self.find_blocker(run, spec, authority)
        return "" if blocker is None else explain_wait(blocker.group.name, blocker.describe(run))

    def find_blocker(self, run: Run, spec: TaskSpec, authority: Authority) -> Participant | None:
        """Return the holder for which a task must wait, in the group of its run or else in its own."""
        if (blocker := self._find_run_blocker(run, authority)) is not None:
            return blocker
        if spec.group is None or spec.group.name == _get_group_name(run):
            return None
        if has_unevaluated_condition(run.get_view(spec.id, authority)):
            return None
        return self._find_other_holder((run.id, spec.id), spec.group.name, authority)

    def _find_run_blocker(self, run: Run, authority: Authority) -> Participant | None:
        name = _get_group_name(run)
        return None if name is None else self._find_other_holder((run.id, ""), name, authority)

    def _find_other_holder(self, key: tuple[RunId, str], name: str, authority: Authority) -> Participant | None:
        holder = self.get_holder(name, authority)
        return None if holder is None or holder.key == key else holder

    def get_runs(self, name: str) -> tuple[Run, ...]:
        """Return the runs that may hold or wait for the group."""
        return tuple(self._live.get(name, {}).values())

    def find_preemptions(self, name: str, authority: Authority) -> list[Preemption]:
        """Return the participants to cancel, because a newer one has `cancel-in-progress` or too many are waiting."""
        tasks = [
            task
            for task in self._get_task_participants(name, authority)
            if task.first_claim or self._find_run_blocker(task.run, authority) is None
        ]
        participants = sorted([*self._get_run_participants(name, authority), *tasks], key=lambda item: item.arrival)
        cutoff = max((index for index, item in enumerate(participants) if item.group.cancel_in_progress), default=0)
        preemptions = [_build_preemption(item, participants[cutoff], waiting=False) for item in participants[:cutoff]]
        holder = self.get_holder(name, authority)
        waiting = [
            item
            for item in participants[cutoff:]
            if not item.first_claim and (holder is None or item.key != holder.key)
        ]
        if waiting:
            newest = waiting[-1]
            surplus = waiting[: -newest.group.pending_max]
            preemptions += [_build_preemption(item, newest, waiting=True) for item in surplus]
        return [item for item in preemptions if not _is_cancelled(item.cancel, self._live[name], authority)]

    def _get_run_participants(self, name: str, authority: Authority) -> list[Participant]:
        """Return the unfinished runs that name the group at the run level."""
        participants: list[Participant] = []
        for run in self.get_runs(name):
            if not run.is_valid(authority) or run.is_over(authority):
                del self._live[name][run.id]  # `watch` adds it again if it changes
            elif run.submission is not None and run.submission.op.group is not None and _get_group_name(run) == name:
                arrival = run.submission.header.lamport, run.id, 0
                participants.append(
                    Participant(run, "", run.submission.op.group, arrival, run.get_first_claim(authority))
                )
        return participants

    def _get_task_participants(self, name: str, authority: Authority) -> list[Participant]:
        """Return the ready or claimed tasks that name the group, unless their run names the same group."""
        runs = [run for run in self.get_runs(name) if _get_group_name(run) != name and run.is_valid(authority)]
        return [participant for run in runs for participant in _find_task_participants(run, name, authority)]


def _find_task_participants(run: Run, name: str, authority: Authority) -> Iterator[Participant]:
    for position, spec in enumerate(run.specs.values(), 1):
        if spec.group is not None and spec.group.name == name:
            view = run.get_view(spec.id, authority)
            if has_unevaluated_condition(view):
                continue  # a job that will be skipped must not cancel or delay others
            if view.ready or view.state.phase == "claimed" or _is_held_lock(run, view, authority):
                yield Participant(
                    run,
                    spec.id,
                    spec.group,
                    (run.get_ready_lamport(spec, authority), run.id, position),
                    view.state.first_claim,
                )


def _is_held_lock(run: Run, view: TaskView, authority: Authority) -> bool:
    """Return whether a task has acquired its group for a called workflow that has not finished."""
    if view.spec.role != "lock" or view.status != "success":
        return False
    return any(blocks_dependents(run.get_view(task, authority)) for task in run.get_dependents(view.spec.id))


def _get_group_name(run: Run) -> str | None:
    group = run.submission.op.group if run.submission is not None else None
    return None if group is None else group.name


def _get_precedence(participant: Participant) -> tuple[bool, tuple[int, Cid] | ArrivalOrder]:
    return (False, participant.first_claim) if participant.first_claim else (True, participant.arrival)


def _build_preemption(participant: Participant, by: Participant, *, waiting: bool) -> Preemption:
    reason = explain_preemption(by.group.name, by.describe(participant.run))
    return Preemption(by, Cancel(participant.run.id, reason, participant.task, waiting))


def _is_cancelled(cancel: Cancel, runs: dict[RunId, Run], authority: Authority) -> bool:
    return runs[cancel.run].get_cancel_op(authority, cancel.task) is not None
