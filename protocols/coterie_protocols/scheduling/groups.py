"""Concurrency groups: only one run or task of a group may proceed at a time, across all peers.

The holder is a function of the set of events. It is the participant that started first, otherwise the earliest
submitted run, otherwise the task whose needs finished first. Partitioned peers may start several participants. Their
running tasks continue, but only the first participant starts new ones.

`find_preemptions` reports the participants that must be cancelled. This takes effect once a member writes the `Cancel`
op.
"""

from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from coterie_protocols.clock.ops import Cancel, Group, RunId, TaskSpec
from coterie_protocols.encoding import Cid
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.run import Run

Came = tuple[int, RunId, int]
"""(Lamport time, run, position in the run). The greatest value is the newest."""


@dataclass(frozen=True, slots=True)
class Entrant:
    """A run, or one of its tasks if `task` is set, that holds or waits for a group. `first_claim` marks its start."""

    run: Run
    task: str
    group: Group
    came: Came
    began: tuple[int, Cid] | None

    @property
    def key(self) -> tuple[RunId, str]:
        return self.run.id, self.task

    def __str__(self) -> str:
        return f"{self.task} of run {self.run.id}" if self.task else f"run {self.run.id}"


@dataclass(frozen=True, slots=True)
class Overruled:
    """The cancel of a participant that is preempted by the newer participant `by`."""

    by: Entrant
    cancel: Cancel


class Groups:
    """The runs that hold or wait for each group. `watch` must be called whenever a run changes."""

    def __init__(self) -> None:
        self._live: dict[str, dict[RunId, Run]] = {}
        self._holders: dict[str, Entrant | None] = {}

    def watch(self, run: Run) -> None:
        """Record that a run has changed."""
        self._holders.clear()
        for name in run.groups:
            self._live.setdefault(name, {})[run.id] = run

    def forget(self, run_ids: AbstractSet[RunId]) -> None:
        self._holders.clear()
        self._live = {
            name: remaining
            for name, runs in self._live.items()
            if (remaining := {id: run for id, run in runs.items() if id not in run_ids})
        }

    def holder(self, name: str, authority: Authority) -> Entrant | None:
        """Return the participant that may proceed."""
        if name not in self._holders:
            runs, tasks = self._runs(name, authority), self._tasks(name, authority)
            contenders = [*runs, *(task for task in tasks if task.began)]
            first = min(contenders, key=_turn, default=None)
            if first is None:  # a task whose run is waiting for another group must not block this one
                waiting = [task for task in tasks if not self._wait_of_run(task.run, authority)]
                first = min(waiting, key=_turn, default=None)
            self._holders[name] = first
        return self._holders[name]

    def wait(self, run: Run, spec: TaskSpec, authority: Authority) -> str:
        """Return why a ready task, or a claimed task that has not started, must wait. Return "" if it may proceed."""
        if reason := self._wait_of_run(run, authority):
            return reason
        if spec.group is None or spec.group.name == _name_of(run):
            return ""
        return self._wait((run.id, spec.id), spec.group.name, authority)

    def _wait_of_run(self, run: Run, authority: Authority) -> str:
        name = _name_of(run)
        return "" if name is None else self._wait((run.id, ""), name, authority)

    def _wait(self, key: tuple[RunId, str], name: str, authority: Authority) -> str:
        holder = self.holder(name, authority)
        return "" if holder is None or holder.key == key else f"waiting for {holder} in concurrency group {name}"

    def fellows(self, name: str) -> tuple[Run, ...]:
        """Return the runs that may hold or wait for the group."""
        return tuple(self._live.get(name, {}).values())

    def overruled(self, name: str, authority: Authority) -> list[Overruled]:
        """Return the participants to cancel, because a newer one has `cancel-in-progress` or too many are waiting."""
        tasks = [
            task for task in self._tasks(name, authority) if task.began or not self._wait_of_run(task.run, authority)
        ]
        participants = sorted([*self._runs(name, authority), *tasks], key=lambda item: item.came)
        cutoff = max((index for index, item in enumerate(participants) if item.group.cancel_in_progress), default=0)
        preemptions = [_overruled(item, participants[cutoff], waiting=False) for item in participants[:cutoff]]
        holder = self.holder(name, authority)
        waiting = [
            item for item in participants[cutoff:] if not item.began and (holder is None or item.key != holder.key)
        ]
        if waiting:
            newest = waiting[-1]
            surplus = waiting[: -newest.group.pending_max]
            preemptions += [_overruled(item, newest, waiting=True) for item in surplus]
        return [item for item in preemptions if not _is_cancelled(item.cancel, self._live[name], authority)]

    def _runs(self, name: str, authority: Authority) -> list[Entrant]:
        """Return the unfinished runs that name the group at the run level."""
        participants: list[Entrant] = []
        for run in self.fellows(name):
            if not run.is_valid(authority) or run.is_over(authority):
                del self._live[name][run.id]  # `watch` adds it again if it changes
            elif run.submission is not None and run.submission.op.group is not None and _name_of(run) == name:
                arrival = run.submission.header.lamport, run.id, 0
                participants.append(Entrant(run, "", run.submission.op.group, arrival, run.began(authority)))
        return participants

    def _tasks(self, name: str, authority: Authority) -> list[Entrant]:
        """Return the ready or claimed tasks that name the group, unless their run names the same group."""
        runs = [run for run in self.fellows(name) if _name_of(run) != name and run.is_valid(authority)]
        return [participant for run in runs for participant in _tasks_of(run, name, authority)]


def _tasks_of(run: Run, name: str, authority: Authority) -> Iterator[Entrant]:
    for position, spec in enumerate(run.specs.values(), 1):
        if spec.group is not None and spec.group.name == name:
            view = run.view(spec.id, authority)
            if view.ready or view.standing.phase == "claimed":
                yield Entrant(
                    run, spec.id, spec.group, (run.ready_at(spec, authority), run.id, position), view.standing.began
                )


def _name_of(run: Run) -> str | None:
    group = run.submission.op.group if run.submission is not None else None
    return None if group is None else group.name


def _turn(participant: Entrant) -> tuple[bool, tuple[int, Cid] | Came]:
    return (False, participant.began) if participant.began else (True, participant.came)


def _overruled(participant: Entrant, by: Entrant, *, waiting: bool) -> Overruled:
    reason = f"superseded by {by} in concurrency group {by.group.name}"
    return Overruled(by, Cancel(participant.run.id, reason, participant.task, waiting))


def _is_cancelled(cancel: Cancel, runs: dict[RunId, Run], authority: Authority) -> bool:
    return runs[cancel.run].cancelled(authority, cancel.task) is not None
