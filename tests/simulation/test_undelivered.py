"""The runs of a schedule with a record outlive their retention period until they are delivered, despite any faults."""

from dataclasses import replace
from random import Random
from typing import Final

import pytest

from coterie_protocols.clock.ops import RunFacts, RunId
from coterie_protocols.names import KEEP_LABEL
from coterie_protocols.replica.history import pruning
from coterie_protocols.scheduling.notes import DELIVERED_TOPIC
from simulation.checkers import CheckFailed, require
from simulation.faults import Crash, Fault, MessageLoss, Partition
from simulation.machine import Machine
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

pytestmark = pytest.mark.slow

KEEP_S: Final = 60.0
ACTIVE_S: Final = 6 * KEEP_S
NAMES: Final = ("founder", "m1", "m2")


@pytest.fixture(autouse=True)
def _prune_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 5)
    monkeypatch.setattr(pruning, "OFFLINE_MS_MAX", 1)  # do not wait for offline members


def draw_faults(rng: Random) -> list[Fault]:
    """A partition and a crash can each outlast the retention period."""
    isolated = frozenset({rng.choice(NAMES)})
    start_s = rng.uniform(20, 2 * KEEP_S)
    end_s = start_s + rng.uniform(1, 3) * KEEP_S
    crashes = [Crash(name, rng.uniform(20, 4 * KEEP_S), rng.uniform(5, 2 * KEEP_S)) for name in rng.sample(NAMES, 2)]
    partition = Partition(isolated, frozenset(NAMES) - isolated, start_s, end_s, notice_s=1.0)
    return [MessageLoss(0.1, 0, ACTIVE_S), partition, *crashes]


class Schedule:
    """Starts runs on any machine, and delivers some of them from any machine that has their results."""

    def __init__(self, swarm: Swarm, rng: Random) -> None:
        self._swarm = swarm
        self._rng = rng
        self.runs: list[RunId] = []
        self.delivered: set[RunId] = set()
        self._seen: dict[str, set[RunId]] = {name: set() for name in swarm.machines}

    def _list_running(self) -> list[Machine]:
        return [machine for machine in self._swarm.machines.values() if machine.peer is not None]

    def step(self) -> None:
        machine = self._rng.choice(self._list_running())
        op = independent_submit(self._swarm.blob(machine.name), 1)
        if self._rng.random() < 0.5:
            task = replace(op.tasks[0], labels=(KEEP_LABEL,))
            machine.submit(replace(op, tasks=(task,), facts=RunFacts(kind="list")), self.runs.append)
        else:  # these expire, so that there is always something to prune
            self._swarm.submit(machine.name, op)

    async def deliver_one(self) -> None:
        machine = self._rng.choice(self._list_running())
        state = machine.replica.state
        run = state.run(self._rng.choice(self.runs))
        ended_ms = run and run.get_ended_ms(state.authority)
        if run is not None and ended_ms is not None and machine.peer is not None:
            self.delivered.add(run.id)
            await machine.peer.node.write_notes(DELIVERED_TOPIC, {run.id: str(ended_ms)})

    def check(self) -> None:
        """A machine that has ever known an undelivered run still has it, and keeps its files."""
        for machine in self._list_running():
            state = machine.replica.state
            seen = self._seen[machine.name]
            seen.update(run for run in self.runs if state.run(run) is not None)
            lost = seen - self.delivered - pruning.find_kept_runs(state)
            require(not lost, machine.name, f"undelivered runs can expire: {sorted(lost)}")


def simulate(seed: int) -> None:
    rng = Random(f"{seed}/undelivered")
    members = [Member(name, labels=frozenset({KEEP_LABEL}), keep_s=KEEP_S, known_s=KEEP_S / 2) for name in NAMES]
    members.append(replace(members[1], name="late", joins_at_s=ACTIVE_S))
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=1.0, sigma=0.5)), members, draw_faults(rng))
    schedule = Schedule(swarm, rng)

    async def scenario(swarm: Swarm) -> None:
        for at_s in range(5, int(ACTIVE_S + 4 * KEEP_S), 5):
            await swarm.until(at_s)
            schedule.check()
            if at_s < ACTIVE_S and schedule.runs and rng.random() < 0.3:
                await schedule.deliver_one()
            if at_s < ACTIVE_S + 2 * KEEP_S:
                schedule.step()
        await swarm.wait_for_quiescence()
        undelivered = set(schedule.runs) - schedule.delivered
        assert undelivered
        for machine in swarm.machines.values():
            state = machine.replica.state
            statuses = {run and run.get_status(state.authority) for run in map(state.run, undelivered)}
            require(statuses == {"success"}, machine.name, f"the undelivered runs have the statuses {statuses}")
            has_pruned = any(state.run(run) is None for run in schedule.delivered)
            require(has_pruned, machine.name, "no delivered run has expired")

    swarm.run(scenario)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(2, 12))])
def test_every_machine_keeps_the_undelivered_runs(seed: int) -> None:
    simulate(seed)


def test_the_check_fails_without_the_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "find_undelivered", lambda _: set())
    with pytest.raises(CheckFailed, match="undelivered runs can expire"):
        simulate(0)
