"""Final checks of a settled swarm: no lost events, identical states, finished runs and no leftover resources."""

from random import Random

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event, Header, decode_event_untrusted
from coterie_protocols.encoding import Cid, compute_event_cid
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State
from simulation.checkers import require, require_none
from simulation.machine import Machine
from simulation.runner import Attempt
from simulation.swarm import Swarm

INTERNAL_ERROR = "internal error in the peer"


def check_final_state(swarm: Swarm, liars: bool = False, calm_from_s: float = float("inf")) -> None:
    """Raise CheckFailed unless the swarm ended correctly. With `liars`, pending events are tolerated.

    Concurrency groups are checked for exclusivity from `calm_from_s` on, when all machines were connected.
    """
    for machine in swarm.machines.values():
        _check_nothing_lost(swarm, machine)
        _check_all_ended(swarm, machine)
        _check_no_leftovers(machine, liars)
        require_none(machine.name, swarm.checkers.finality.check_settled(machine.name, machine.replica))
    _check_convergence(swarm)
    _check_order_independence(swarm)
    _check_one_run_per_trigger_key(swarm)
    _check_group_exclusion(swarm, calm_from_s)
    for name, attempts in swarm.journal.live.items():
        require(not attempts, name, "attempts are still running")


def _check_nothing_lost(swarm: Swarm, machine: Machine) -> None:
    stored = {compute_event_cid(data) for data in machine.store.replay()}
    require(len(stored) == machine.replica.clock.count, machine.name, "its store and its clock disagree")
    lost = [event for cid, event in swarm.checkers.events.items() if cid not in stored]
    require(not lost, machine.name, f"{len(lost)} events saved by other machines are missing")


def _check_all_ended(swarm: Swarm, machine: Machine) -> None:
    state = machine.replica.state
    for id in swarm.acknowledged:
        require(state.run(id) is not None, machine.name, f"the acknowledged run {id} is unknown")
    for run in state.runs:
        for task in run.specs:
            view = run.get_view(task, state.authority)
            require(view.status is not None, machine.name, f"{task} of {run.id} never ended")
            require(INTERNAL_ERROR not in view.reason, machine.name, f"{task} of {run.id}: {view.reason}")


def _check_no_leftovers(machine: Machine, liars: bool) -> None:
    replica, peer = machine.replica, machine.peer
    assert peer is not None
    require(not peer.steps, machine.name, "steps of finished tasks were not cleared")
    if not liars:
        require(replica.clock.pending_count == 0, machine.name, "events are still pending")
        require(not replica.clock.get_missing_parents(), machine.name, "parent events are missing")


def _check_one_run_per_trigger_key(swarm: Swarm) -> None:
    state = next(iter(swarm.machines.values())).replica.state
    submissions = [(run, run.submission.op.trigger_key) for run in state.runs if run.submission is not None]
    trigger_keys = {key for run, key in submissions if key is not None and not _is_for_lost_state(state, run)}
    valid = [(run, trigger_key) for run, trigger_key in submissions if trigger_key is not None and not run.invalidation]
    require({key for _, key in valid} >= trigger_keys, "swarm", "a trigger key has no valid run")
    # Two runs can both be sealed before either side knows of the other. A final result then takes precedence.
    unsealed = [key for run, key in valid if run.get_decisions(state.authority).seal is None]
    require(len(unsealed) == len(set(unsealed)), "swarm", "a trigger key has several valid runs")


def _is_for_lost_state(state: State, run: Run) -> bool:
    """Return whether the voters have confirmed another history of the run's ref, pull request or release.

    That history may skip the run's state. The delivery scenario checks that the newest state has its runs. A schedule,
    dispatch or `workflow_run` that merely loses to another run for the same trigger is not excused.
    """
    order = run.submission.op.forge_order if run.submission else None
    awaited = [ref for ref in order.awaited if ref.chain == order.chain] if order else []
    return any(state.chains.get_state(ref, state.authority) == "lost" for ref in awaited)


def _check_group_exclusion(swarm: Swarm, calm_from_s: float) -> None:
    state = next(iter(swarm.machines.values())).replica.state
    by_group: dict[str, list[tuple[Attempt, str]]] = {}
    for attempt in swarm.journal.attempts:
        run = state.run(attempt.run)
        if run is not None and run.submission is not None:
            run_group, spec = run.submission.op.group, run.specs.get(attempt.task)
            if run_group is not None:
                by_group.setdefault(run_group.name, []).append((attempt, run.id))
            if spec is not None and spec.group is not None and (run_group is None or run_group.name != spec.group.name):
                by_group.setdefault(spec.group.name, []).append((attempt, f"{spec.id} of {run.id}"))
    for name, entrants in by_group.items():
        for attempt, label in entrants:
            others = [
                other for other, other_label in entrants if other_label != label and _covers(other, attempt.started_s)
            ]
            overlaps = others and attempt.started_s >= calm_from_s
            require(
                not overlaps, attempt.machine, f"{label} started at {attempt.started_s} while group was busy: {name}"
            )


def _covers(attempt: Attempt, moment: float) -> bool:
    return attempt.started_s <= moment < (attempt.ended_s if attempt.ended_s is not None else float("inf"))


def _check_convergence(swarm: Swarm) -> None:
    digests = {machine.replica.state.digest() for machine in swarm.machines.values()}
    clocks = {machine.replica.clock.fingerprint for machine in swarm.machines.values()}
    require(len(clocks) == 1, "swarm", "the clocks differ")
    require(len(digests) == 1, "swarm", "the states differ")


class _Known:
    def __init__(self) -> None:
        self.events: dict[Cid, Event] = {}

    def header(self, cid: Cid) -> Header | None:
        event = self.events.get(cid)
        return None if event is None else event.header

    def event(self, cid: Cid) -> Event | None:
        return self.events.get(cid)


def _check_order_independence(swarm: Swarm) -> None:
    """Check that inserting the same events in a different order produces the same state."""
    machine = next(iter(swarm.machines.values()))
    events = [decode_event_untrusted(data, verify=False) for data in machine.store.replay()]
    digest = machine.replica.state.digest()
    stored = _Known()
    clock = Clock(machine.settings.coterie, stored)
    state = State(clock)
    for event in _shuffled(events, Random(swarm.settings.seed)):
        for inserted in clock.insert(event):
            stored.events[inserted.cid] = inserted
            state.apply(inserted)
    require(state.digest() == digest, "swarm", "a different arrival order produces a different state")
    require(clock.fingerprint == machine.replica.clock.fingerprint, "swarm", "a different arrival order loses events")


def _shuffled(events: list[Event], chance: Random) -> list[Event]:
    """Return the events in a random topological order."""
    waiting = {event.cid: event for event in events}
    children: dict[Cid, list[Cid]] = {}
    lacking: dict[Cid, int] = {}
    for event in events:
        needs = {*event.header.parents, *({event.header.prev} if event.header.prev else ())}
        lacking[event.cid] = len(needs)
        for need in needs:
            children.setdefault(need, []).append(event.cid)
    ready = [cid for cid in waiting if not lacking[cid]]
    ordered: list[Event] = []
    while ready:
        cid = ready.pop(chance.randrange(len(ready)))
        ordered.append(waiting[cid])
        for child in children.get(cid, ()):
            lacking[child] -= 1
            if not lacking[child]:
                ready.append(child)
    return ordered
