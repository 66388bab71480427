"""The invariants of final results and protected jobs, numbered as in docs/concepts/guarantees.md."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.submission import Expand, ForgeOrder, TaskSpec
from coterie_protocols.clock.transitions import Observe
from coterie_protocols.effects import Effect, Save, StartTask, StopTask, ViewChanged
from coterie_protocols.encoding import Cid
from coterie_protocols.replica.replica import Replica
from coterie_protocols.results import NeedResult
from coterie_protocols.scheduling.runs.run import Run
from simulation.runner import KILL_S_MAX, Attempt, Journal


@dataclass(frozen=True, slots=True)
class ProtectedStart:
    """The start of a protected task. `holders` has the run or task that occupies each of its groups.

    `transition` is the ID of the one that its run was submitted with, if any.
    """

    token: int
    order: tuple[int, RunId]
    place: ForgeOrder
    trigger: object
    transition: str
    holders: Mapping[str, tuple[str, ...]]

    def is_newer_than(self, other: "ProtectedStart") -> bool:
        """Compare two states of one ref by the forge's order, and all other runs by their times of submission."""
        if self.place.chain and self.place.chain == other.place.chain and self.place.position != other.place.position:
            return self.place.position > other.place.position
        return self.order > other.order


class FinalityChecker:
    """Yields a description of each violation."""

    def __init__(self, journal: Journal) -> None:
        self.final: dict[RunId, object] = {}
        self._journal = journal
        self._final_runs: dict[str, set[RunId]] = {}
        self._changed: dict[str, set[RunId]] = {}
        self._inputs: dict[Cid, object] = {}
        self._protected: dict[Cid, ProtectedStart] = {}
        self._pauses: list[tuple[str, float, float]] = []
        self._overlaps: list[tuple[Attempt, float, str]] = []
        self._parents: dict[str, str] = {}  # of the transitions of refs, pull requests and releases
        self._expanded: dict[tuple[RunId, str], TaskSpec] = {}  # a run forgets the tasks of a discarded expansion

    def record_pause(self, machine: str, from_s: float, to_s: float) -> None:
        self._pauses.append((machine, from_s, to_s))

    def _is_delayed_by_pauses(self, attempt: Attempt, due_s: float, at_s: float) -> bool:
        """Return whether an attempt that had to end by `due_s` may still run at `at_s`, because it was suspended.

        Its daemon gets as much running time to kill it as one that is never suspended.
        """
        pauses = ((from_s, to_s) for machine, from_s, to_s in self._pauses if machine == attempt.machine)
        paused_s = sum(max(0.0, min(to_s, at_s) - max(from_s, due_s - KILL_S_MAX)) for from_s, to_s in pauses)
        return paused_s > at_s - due_s

    def _is_recurrence(self, start: ProtectedStart, other: ProtectedStart) -> bool:
        """Return whether a subject has left its state between two runs, as before a force push back to a commit."""
        for later, earlier in ((start.transition, other.transition), (other.transition, start.transition)):
            ancestor = self._parents.get(later, "")
            while ancestor := self._parents.get(ancestor, ""):
                if ancestor == earlier:
                    return True
        return False

    def forget(self, machine: str) -> None:
        """Record that a machine has lost events."""
        self._final_runs.pop(machine, None)

    def check_step(self, machine: str, replica: Replica, effects: Sequence[Effect]) -> Iterator[str]:
        for effect in effects:
            for op in effect.event.ops if isinstance(effect, Save) else ():
                if isinstance(op, Observe):
                    self._parents |= {item.id: item.parent for item in op.transitions if item.cursors}
                elif isinstance(op, Expand):
                    self._expanded |= {(op.run, spec.id): spec for spec in op.tasks}
            run = replica.runs.get(effect.run) if isinstance(effect, StartTask | ViewChanged) and effect.run else None
            if run is None or run.sequence is None:
                continue
            if isinstance(effect, StartTask):
                stopped = (stop.claim for stop in effects if isinstance(stop, StopTask))
                if effect.task not in run.specs and effect.claim not in stopped:
                    yield f"1: {effect.task} keeps running, although it is no longer a task of {run.id}"
                yield from self._record_start(replica, run, effect)
            else:
                self._changed.setdefault(machine, set()).add(run.id)

    def check_saved(self, machine: str, replica: Replica) -> Iterator[str]:
        """Check the runs that have changed. A result that could not be saved was never shown to anyone."""
        for id in sorted(self._changed.pop(machine, ())):
            if (run := replica.runs.get(id)) is not None:
                yield from self.check_result(machine, replica, run)

    def _record_start(self, replica: Replica, run: Run, start: StartTask) -> Iterator[str]:
        if replica.finality.get_state(run) == "final":
            yield f"2: {start.task} started in the final run {run.id}"
        self._inputs[start.claim] = _describe_needs(start.needs)
        assert run.submission is not None
        op, spec = run.submission.op, run.specs.get(start.task) or self._expanded[run.id, start.task]
        if spec.deferred or not (spec.protected or op.guarantee == "at-most-once") or start.worker is not None:
            return
        if start.fencing_token is None:
            yield f"3: {start.task} of {run.id} started without a fencing token"
            return
        holders: dict[str, tuple[str, ...]] = {spec.group.name: (run.id, spec.id)} if spec.group else {}
        holders |= dict.fromkeys(run.get_enclosing_groups(spec), (run.id,))
        own = op.forge_order.awaited[-1].id if op.forge_order and op.forge_order.awaited else ""
        order = op.order, run.id
        place = op.forge_order or ForgeOrder()
        self._protected[start.claim] = ProtectedStart(start.fencing_token, order, place, op.trigger_key, own, holders)

    def check_result(self, machine: str, replica: Replica, run: Run) -> Iterator[str]:
        """Compare a run with what any machine has ever reported as its final result."""
        final_runs = self._final_runs.setdefault(machine, set())
        if replica.finality.get_state(run) != "final":
            if run.id in final_runs:
                yield f"1: the final run {run.id} was reopened"
            return
        final_runs.add(run.id)
        views = {task: replica.runs.get_task(run, task) for task in run.specs}
        tasks = {task: (view.status, view.reason, view.done and view.done.op) for task, view in views.items()}
        result = replica.runs.get_status(run), replica.runs.get_ended_ms(run), replica.runs.get_artifacts(run), tasks
        if self.final.setdefault(run.id, result) != result:
            yield f"1: the final result of {run.id} changed"
        for task, view in views.items():
            inputs = None if view.done is None else self._inputs.get(view.done.op.claim)
            if inputs is not None and inputs != _describe_needs(replica.runs.get_need_results(run, view.spec)):
                yield f"1: the inputs of {task} in {run.id} are not the recorded results of its needs"

    def check_attempt(self, attempt: Attempt) -> Iterator[str]:
        """Compare an attempt that has just started its steps with all earlier ones."""
        start = self._protected.get(attempt.claim)
        if start is None:
            return
        for earlier in self._journal.attempts:
            other = self._protected.get(earlier.claim)
            if earlier is attempt or other is None:
                continue
            pair = f"{attempt.task} of {attempt.run} and {earlier.task} of {earlier.run}"
            if (earlier.run, earlier.task) == (attempt.run, attempt.task):
                yield f"3: the protected {attempt.task} of {attempt.run} started twice"
            has_same_key = start.trigger is not None and start.trigger == other.trigger and earlier.run != attempt.run
            if has_same_key and not self._is_recurrence(start, other):
                yield f"3: {pair} started for the same trigger"
            if any(other.holders.get(group, holder) != holder for group, holder in start.holders.items()):
                if earlier.ended_s is None:
                    self._overlaps.append((earlier, attempt.started_s, pair))
                    yield from self.check_overlaps(attempt.started_s)
                if other.is_newer_than(start):
                    yield f"3: {pair}: the older run started after the newer one"
                if other.token >= start.token:
                    yield f"3: {pair}: the fencing token did not increase"

    def check_overlaps(self, now: float) -> Iterator[str]:
        """Check the attempts that were still running when the next one of their group started."""
        for attempt, due_s, pair in self._overlaps:
            if not self._is_delayed_by_pauses(attempt, due_s, now if attempt.ended_s is None else attempt.ended_s):
                yield f"3: {pair} overlap in their group"

    def check_settled(self, machine: str, replica: Replica) -> Iterator[str]:
        """Check a machine after all faults have ended."""
        for run in replica.runs.all:
            if replica.finality.get_state(run) in ("pending", "provisional"):
                yield f"5: {run.id} never became final"
            yield from self.check_result(machine, replica, run)
        for attempt in self._journal.attempts:
            run = replica.runs.get(attempt.run)
            if run is not None and attempt.claim not in {claim.cid for claim in run.get_claims(attempt.task)}:
                yield f"6: an attempt at {attempt.task} of {run.id} is missing from the history"


def _describe_needs(needs: Mapping[str, NeedResult]) -> object:
    return {job: (need.result, dict(need.outputs)) for job, need in needs.items()}
