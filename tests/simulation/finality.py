"""The invariants of final results and protected jobs. The numbers are those of the guarantees in docs/finality.md."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from coterie_protocols.clock.ops import RunId
from coterie_protocols.effects import Effect, StartTask, ViewChanged
from coterie_protocols.encoding import Cid
from coterie_protocols.replica.replica import Replica
from coterie_protocols.results import NeedResult
from coterie_protocols.scheduling.run import Run
from simulation.runner import KILL_S_MAX, Attempt, Journal


@dataclass(frozen=True, slots=True)
class ProtectedStart:
    """The start of a protected task. `holders` has the run or task that occupies each of its groups."""

    token: int
    order: tuple[int, RunId]
    trigger: object
    holders: Mapping[str, tuple[str, ...]]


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

    def record_pause(self, machine: str, from_s: float, to_s: float) -> None:
        self._pauses.append((machine, from_s, to_s))

    def is_suspended(self, machine: str, at_s: float) -> bool:
        """Return whether a daemon is suspended, or has had no time to kill its jobs since. Only tokens fence those."""
        return any(name == machine and from_s <= at_s <= to_s + KILL_S_MAX for name, from_s, to_s in self._pauses)

    def forget(self, machine: str) -> None:
        """Record that a machine has lost events."""
        self._final_runs.pop(machine, None)

    def check_step(self, machine: str, replica: Replica, effects: Sequence[Effect]) -> Iterator[str]:
        for effect in effects:
            run = replica.runs.get(effect.run) if isinstance(effect, StartTask | ViewChanged) and effect.run else None
            if run is None or run.sequence is None:
                continue
            if isinstance(effect, StartTask):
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
        op, spec = run.submission.op, run.specs[start.task]
        if spec.deferred or not (spec.protected or op.guarantee == "at-most-once") or start.worker is not None:
            return
        if start.fencing_token is None:
            yield f"3: {start.task} of {run.id} started without a fencing token"
            return
        holders: dict[str, tuple[str, ...]] = {spec.group.name: (run.id, spec.id)} if spec.group else {}
        holders |= dict.fromkeys(run.get_enclosing_groups(spec), (run.id,))
        # A force push reuses the key of a pruned run. The delivery scenario checks such events against the forge.
        is_reusable = op.forge_order is not None and op.event not in ("schedule", "workflow_run")
        trigger = (op.trigger_key, op.forge_order) if is_reusable else op.trigger_key
        self._protected[start.claim] = ProtectedStart(start.fencing_token, (op.order, run.id), trigger, holders)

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
            if start.trigger is not None and start.trigger == other.trigger and earlier.run != attempt.run:
                yield f"3: {pair} started for the same trigger"
            if any(other.holders.get(group, holder) != holder for group, holder in start.holders.items()):
                if earlier.ended_s is None and not self.is_suspended(earlier.machine, attempt.started_s):
                    yield f"3: {pair} overlap in their group"
                if other.order > start.order:
                    yield f"3: {pair}: the older run started after the newer one"
                if other.token >= start.token:
                    yield f"3: {pair}: the fencing token did not increase"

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
