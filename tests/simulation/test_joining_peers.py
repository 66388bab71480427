"""Tests that a joining peer works from a partial snapshot while the full clock is transferred."""

from collections.abc import Sequence
from random import Random
from typing import Final

import pytest

from coterie.peer import event_streams
from coterie_protocols.clock.ops import Register
from coterie_protocols.replica import partial_snapshots
from simulation.checkers import require
from simulation.end import check_final_state
from simulation.faults import Crash, Fault, MessageLoss
from simulation.machine import WALL_MS_AT_START, Machine
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import LABELS, independent_submit, random_submit
from support.nightly import mark_nightly

CRON: Final = "*/2 * * * *"
TICK_S: Final = 480 - WALL_MS_AT_START % 120_000 / 1000
"""The simulated time at which the schedule is due."""
JOINS_S: Final = TICK_S + 4
"""The join time, by which the scheduled run has finished."""
END_S: Final = JOINS_S + 100
MEMBERS: Final = (
    Member("founder", labels=frozenset(LABELS)),
    Member("m1", labels=frozenset(LABELS[:2])),
    Member("m2", labels=frozenset(LABELS[1:])),
    Member("late", labels=frozenset(LABELS), joins_at_s=JOINS_S),
    Member("later", labels=frozenset(LABELS), joins_at_s=JOINS_S + 1),
)


@pytest.fixture(autouse=True)
def _small_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the thresholds so that short clocks qualify for a partial snapshot and transfer slowly."""
    monkeypatch.setattr(partial_snapshots, "EVENTS_MIN", 100)
    monkeypatch.setattr(partial_snapshots, "SIZE_RATIO_MIN", 0)
    monkeypatch.setattr(partial_snapshots, "ENDED_RUNS", 3)
    monkeypatch.setattr(event_streams, "PART_FRAMES", 1)
    monkeypatch.setattr(event_streams, "EVENTS_FRAME_BYTES", 1_000)


def simulate(seed: int, faults: Sequence[Fault] = ()) -> set[str]:
    """Submit runs while peers join, and return the names of those that worked from a partial snapshot."""
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=1.0, sigma=0.5)), MEMBERS, faults)
    rng, worked = Random(f"{seed}/newcomers"), set[str]()

    async def watch(machine: Machine) -> None:
        at_s = JOINS_S
        while at_s < END_S:
            await swarm.until(at_s)
            if machine.peer is not None and machine.replica.state.is_partial:
                worked.update([machine.name] if swarm.journal.live.get(machine.name) else [])
            at_s += 0.05

    async def rush() -> None:
        """Submit more work than the existing members have slots for, just before the new peers join."""
        await swarm.until(JOINS_S - 1)
        for _ in range(10):
            swarm.submit("founder", independent_submit(swarm.blob("founder"), 3))

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(5)
        swarm.machines["founder"].register(
            Register("tick", swarm.blob("founder"), None, ("schedule",), ((CRON, "UTC"),))
        )
        for machine in swarm.machines.values():
            swarm.start(watch, machine)
        swarm.start(rush)
        while swarm.medium.now() < END_S:
            name = rng.choice([name for name, machine in swarm.machines.items() if machine.peer is not None])
            swarm.submit(name, random_submit(rng, swarm.blob(name), None, call_share=0.0))
            await swarm.until(swarm.medium.now() + rng.uniform(1, 8))
        await swarm.wait_for_quiescence()
        for name, machine in swarm.machines.items():
            require(not machine.replica.state.is_partial, name, "the full clock was never transferred")
        check_final_state(swarm, calm_from_s=float("inf") if faults else 0)
        runs = [run.origin.trigger_key for run in swarm.machines["late"].replica.state.runs if run.origin]
        times = [trigger_key for trigger_key in runs if trigger_key is not None and trigger_key.workflow == "tick"]
        require(len(set(times)) >= 4, "swarm", f"runs for only {len(set(times))} scheduled times")
        require(
            bool(faults) or len(times) == len(set(times)), "swarm", f"{len(times)} runs for {len(set(times))} times"
        )

    swarm.run(scenario)
    return worked


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 8))])
def test_joining_peers_work_before_they_have_the_full_clock(seed: int) -> None:
    assert simulate(seed) == {"late", "later"}


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 12))])
def test_peers_converge_despite_crashes_during_the_transfer(seed: int) -> None:
    rng = Random(f"{seed}/deaths")
    victims = rng.sample([member.name for member in MEMBERS], 3)
    crashes = [Crash(name, JOINS_S + rng.uniform(0.1, 10), rng.choice((0.5, 20.0))) for name in victims]
    simulate(seed, [MessageLoss(0.2, 0, END_S), *crashes])
