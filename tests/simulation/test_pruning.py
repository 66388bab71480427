"""Tests that peers agree although they prune at different times, go offline, join late or keep everything."""

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Final

import pytest

from coterie_protocols.clock import horizon_parts
from coterie_protocols.clock.ops import RunId
from coterie_protocols.replica.history import pruning
from simulation.checkers import require
from simulation.faults import Crash, Fault, MessageLoss, Partition
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

pytestmark = pytest.mark.slow

KEEP_S: Final = 200.0
ACTIVE_PERIODS: Final = 7.5
"""The number of retention periods in which users submit runs."""


def make_members(keep_s: float) -> list[Member]:
    return [
        Member("founder", keep_s=keep_s),
        Member("m1", keep_s=keep_s),
        Member("keeps all", keep_s=None, known_s=keep_s / 2),
        Member("sleeper", keep_s=keep_s),
        Member("late", keep_s=keep_s, joins_at_s=5.5 * keep_s),
    ]


def simulate(seed: int, keep_s: float, faults: Sequence[Fault]) -> Swarm:
    """Submit runs continuously, then check that all peers agree and that every acknowledged run was executed."""
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=1.0, sigma=0.5)), make_members(keep_s), faults)
    rng = Random(f"{seed}/forgetting")

    async def scenario(swarm: Swarm) -> None:
        at_s = 5.0
        while at_s < ACTIVE_PERIODS * keep_s:
            await swarm.until(at_s)
            name = rng.choice([name for name, machine in swarm.machines.items() if machine.peer is not None])
            swarm.submit(name, independent_submit(swarm.blob(name), rng.randint(1, 3)))
            at_s += rng.uniform(2, 12)
        await swarm.until((ACTIVE_PERIODS + 4) * keep_s)
        digests = {name: machine.replica.state.digest()[:8] for name, machine in swarm.machines.items()}
        require(len(set(digests.values())) == 1, "swarm", f"the states differ: {digests}")
        fingerprints = {name: machine.replica.clock.fingerprint.hex()[:8] for name, machine in swarm.machines.items()}
        require(len(set(fingerprints.values())) == 1, "swarm", f"the clocks differ: {fingerprints}")
        for name, machine in swarm.machines.items():
            require(machine.replica.clock.pending_count == 0, name, "events are still pending")
        everything = swarm.machines["keeps all"].replica.state
        for id in swarm.acknowledged:
            require(everything.run(id) is not None, "keeps all", f"the run {id} is unknown")
            require(bool(swarm.journal.of(id, "job0")), "swarm", f"the run {id} was lost")

    swarm.run(scenario)
    return swarm


def test_long_partitioned_machine_loses_no_runs() -> None:
    """A machine is partitioned for three retention periods and submits runs that only the others can execute."""
    members = [*make_members(KEEP_S)[:4], Member("worker", labels=frozenset({"gpu"}), keep_s=KEEP_S)]
    back_s, names = 900.0, frozenset(member.name for member in members)
    faults = [Partition(frozenset({"sleeper"}), names - {"sleeper"}, 100, back_s, notice_s=1.0)]
    swarm = Swarm(SwarmSettings(seed=1, work=Work(median_s=1.0, sigma=0.5)), members, faults)

    async def scenario(swarm: Swarm) -> None:
        for number in range(80):
            await swarm.until(10 + 10 * number)
            swarm.submit("founder", independent_submit(swarm.blob("founder"), 2))
            if number > 20 and number % 10 == 0:
                op = independent_submit(swarm.blob("sleeper"), 1)
                task = replace(op.tasks[0], labels=("gpu",) if number % 20 else ())
                swarm.machines["sleeper"].submit(replace(op, tasks=(task,)), late.append)
        await swarm.until(back_s - 1)
        assert swarm.machines["founder"].replica.clock.horizon
        await swarm.until(back_s + 100)
        for machine in swarm.machines.values():
            state = machine.replica.state
            statuses = [run and run.get_status(state.authority) for run in map(state.run, late)]
            require(statuses == ["success"] * len(late), machine.name, f"late runs: {statuses}")

    late: list[RunId] = []
    swarm.run(scenario)
    assert len(late) == 5


def test_machine_restored_from_a_pruned_backup_replaces_its_log() -> None:
    keep_s = 60.0
    members = [Member(name, keep_s=keep_s, known_s=keep_s / 2) for name in ("founder", "m1", "restored")]
    swarm = Swarm(SwarmSettings(seed=2, work=Work(median_s=1.0, sigma=0.5)), members, [])

    async def scenario(swarm: Swarm) -> None:
        machine = swarm.machines["restored"]
        for number in range(60):
            await swarm.until(10 + 5 * number)
            swarm.submit("founder", independent_submit(swarm.blob("founder"), 2))
            if number == 5:
                backup = list(machine.store.replay())
        assert swarm.machines["founder"].replica.clock.horizon
        machine.kill()
        machine.restore(backup)
        swarm.checkers.forget("restored")
        machine.allow_start()
        await swarm.until(330)
        swarm.submit("restored", independent_submit(swarm.blob("restored"), 1))
        await swarm.until(360)
        assert machine.replica.clock.horizon
        digests = {name: machine.replica.state.digest() for name, machine in swarm.machines.items()}
        assert len(set(digests.values())) == 1
        assert not any(machine.replica.clock.forks for machine in swarm.machines.values())
        assert bool(swarm.journal.of(swarm.acknowledged[-1], "job0"))

    swarm.run(scenario)


@pytest.mark.parametrize("count", [4, 80])
def test_runs_submitted_in_isolation_after_a_restore_are_kept(count: int) -> None:
    """The other peers knew a different tail of its log, shorter or longer, and have already pruned it."""
    keep_s, back_s = 60.0, 420.0
    members = [Member(name, keep_s=keep_s, known_s=keep_s / 2) for name in ("founder", "restored")]
    members.append(Member("worker", labels=frozenset({"gpu"}), keep_s=keep_s, known_s=keep_s / 2))
    faults = [Partition(frozenset({"restored"}), frozenset({"founder", "worker"}), 305, back_s, notice_s=1.0)]
    swarm = Swarm(SwarmSettings(seed=3, work=Work(median_s=1.0, sigma=0.5)), members, faults)
    names = [f"alone {number}" for number in range(count)]

    async def scenario(swarm: Swarm) -> None:
        machine = swarm.machines["restored"]
        for number in range(60):
            await swarm.until(10 + 5 * number)
            swarm.submit(("founder", "restored")[number % 2], independent_submit(swarm.blob("founder"), 2))
            if number == 5:
                backup = list(machine.store.replay())
        machine.kill()
        machine.restore(backup)
        swarm.checkers.forget("restored")
        await swarm.until(310)
        machine.allow_start()
        for number, name in enumerate(names):
            await swarm.until(330 + 80 * number / count)
            op = independent_submit(swarm.blob("restored"), 2)
            task = replace(op.tasks[0], labels=("gpu",) if number % 4 == 1 else ())
            machine.submit(replace(op, workflow=name, tasks=(task,)), ids.append)
        await swarm.until(back_s + keep_s / 2)
        for member_machine in swarm.machines.values():
            state = member_machine.replica.state
            runs = [
                (run.submission.op.workflow, run.get_status(state.authority)) for run in state.runs if run.submission
            ]
            statuses = sorted(run for run in runs if run[0] in names)
            require(statuses == sorted((name, "success") for name in names), member_machine.name, str(statuses))
        digests = {member_machine.replica.state.digest() for member_machine in swarm.machines.values()}
        assert len(digests) == 1

    ids: list[RunId] = []
    swarm.run(scenario)
    assert len(ids) == len(names)


@pytest.fixture(autouse=True)
def _prune_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 20)
    monkeypatch.setattr(pruning, "OFFLINE_MS_MAX", 1)  # do not wait for offline members
    monkeypatch.setattr(horizon_parts, "PART_AUTHORS_MAX", 2)  # as in a coterie with hundreds of members


@pytest.mark.parametrize(
    ("seed", "keep_s"), [(0, 80.0), *(pytest.param(seed, KEEP_S, marks=pytest.mark.nightly) for seed in range(6))]
)
def test_peers_agree_after_pruning_despite_downtime(seed: int, keep_s: float) -> None:
    crashes = [Crash("sleeper", 1.5 * keep_s, 3.5 * keep_s), Crash("m1", 4.5 * keep_s, 20)]
    swarm = simulate(seed, keep_s, [MessageLoss(0.2, 0, ACTIVE_PERIODS * keep_s), *crashes])
    stored = {name: machine.store.count() for name, machine in swarm.machines.items()}
    assert stored["founder"] < stored["keeps all"] / 3
