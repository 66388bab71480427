"""Tests that a joining peer works from a partial snapshot while the full clock is transferred."""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

import pytest

from coterie.node.peer import event_streams
from coterie_protocols.clock.ops import Register
from coterie_protocols.replica.history import partial_snapshots
from simulation.checkers import require
from simulation.end import check_final_state
from simulation.faults import Crash, Fault, MessageLoss
from simulation.machine import WALL_MS_AT_START
from simulation.runner import Attempt, Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import LABELS, independent_submit, random_submit

pytestmark = pytest.mark.slow

LATECOMERS: Final = ("late", "later")
NAMES: Final = ("founder", "m1", "m2", *LATECOMERS)
TICKS: Final = 4


@dataclass(frozen=True, slots=True)
class Size:
    """The period of the schedule, which determines the length of the history, and the time that follows the joins.

    A shorter history needs smaller frames, so that its transfer still takes several seconds.
    """

    period_minutes: int
    after_joins_s: float
    frame_bytes: int

    @property
    def joins_s(self) -> float:
        """The join time, by which the last of the TICKS scheduled runs has finished."""
        period_s = 60 * self.period_minutes
        return TICKS * period_s - WALL_MS_AT_START / 1000 % period_s + 4

    @property
    def end_s(self) -> float:
        return self.joins_s + self.after_joins_s


SMALL: Final = Size(period_minutes=1, after_joins_s=35, frame_bytes=500)
LARGE: Final = Size(period_minutes=2, after_joins_s=100, frame_bytes=1_000)


def list_cases(large_seeds: int) -> list[object]:
    large = (pytest.param(seed, LARGE, marks=pytest.mark.nightly, id=f"large-{seed}") for seed in range(large_seeds))
    return [pytest.param(0, SMALL, id="small-0"), *large]


@pytest.fixture(autouse=True)
def _small_clocks(monkeypatch: pytest.MonkeyPatch, size: Size) -> None:
    """Lower the thresholds so that short clocks qualify for a partial snapshot and transfer slowly."""
    monkeypatch.setattr(partial_snapshots, "EVENTS_MIN", 100)
    monkeypatch.setattr(partial_snapshots, "SIZE_RATIO_MIN", 0)
    monkeypatch.setattr(partial_snapshots, "ENDED_RUNS", 3)
    monkeypatch.setattr(event_streams, "PART_FRAMES", 1)
    monkeypatch.setattr(event_streams, "EVENTS_FRAME_BYTES", size.frame_bytes)


def simulate(seed: int, size: Size, faults: Sequence[Fault] = ()) -> set[str]:
    """Submit runs while peers join, and return the names of those that worked from a partial snapshot."""
    members = (
        Member("founder", labels=frozenset(LABELS)),
        Member("m1", labels=frozenset(LABELS[:2])),
        Member("m2", labels=frozenset(LABELS[1:])),
        Member("late", labels=frozenset(LABELS), joins_at_s=size.joins_s),
        Member("later", labels=frozenset(LABELS), joins_at_s=size.joins_s + 1),
    )
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=1.0, sigma=0.5)), members, faults)
    rng, worked = Random(f"{seed}/newcomers"), set[str]()
    check_attempt = swarm.journal.on_start

    def record_start(attempt: Attempt) -> None:
        check_attempt(attempt)
        if swarm.machines[attempt.machine].replica.state.is_partial:
            worked.add(attempt.machine)

    swarm.journal.on_start = record_start

    async def rush() -> None:
        """Submit more work than the existing members have slots for, just before the new peers join."""
        await swarm.until(size.joins_s - 1)
        for _ in range(10):
            swarm.submit("founder", independent_submit(swarm.blob("founder"), 3))

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(5)
        schedules = ((f"*/{size.period_minutes} * * * *", "UTC"),)
        swarm.machines["founder"].register(Register("tick", swarm.blob("founder"), None, ("schedule",), schedules))
        swarm.start(rush)
        while swarm.medium.now() < size.end_s:
            name = rng.choice([name for name, machine in swarm.machines.items() if machine.peer is not None])
            swarm.submit(name, random_submit(rng, swarm.blob(name), None, call_share=0.0))
            await swarm.until(swarm.medium.now() + rng.uniform(1, 8))
        await swarm.wait_for_quiescence()
        for name, machine in swarm.machines.items():
            require(not machine.replica.state.is_partial, name, "the full clock was never transferred")
        check_final_state(swarm, calm_from_s=float("inf") if faults else 0)
        runs = [run.origin.trigger_key for run in swarm.machines["late"].replica.state.runs if run.origin]
        times = [trigger_key for trigger_key in runs if trigger_key is not None and trigger_key.workflow == "tick"]
        require(len(set(times)) >= TICKS, "swarm", f"runs for only {len(set(times))} scheduled times")
        require(
            bool(faults) or len(times) == len(set(times)), "swarm", f"{len(times)} runs for {len(set(times))} times"
        )

    swarm.run(scenario)
    return worked


@pytest.mark.parametrize(("seed", "size"), list_cases(8))
def test_joining_peers_work_before_they_have_the_full_clock(seed: int, size: Size) -> None:
    assert simulate(seed, size) == set(LATECOMERS)


@pytest.mark.parametrize(("seed", "size"), list_cases(12))
def test_peers_converge_despite_crashes_during_the_transfer(seed: int, size: Size) -> None:
    rng = Random(f"{seed}/deaths")
    victims = rng.sample(NAMES, 3)
    crashes = [Crash(name, size.joins_s + rng.uniform(0.1, 10), rng.choice((0.5, 20.0))) for name in victims]
    simulate(seed, size, [MessageLoss(0.2, 0, size.end_s), *crashes])
