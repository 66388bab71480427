"""Tests that a scheduled workflow runs once per due time despite crashes, partitions and clock skew."""

from collections.abc import Sequence
from random import Random
from typing import Final

import pytest

from coterie_protocols.clock.ops import MissedRunPolicy, Register, TriggerKey, Unregister
from coterie_protocols.scheduling.runs.run import Run
from simulation.checkers import require
from simulation.end import check_final_state
from simulation.faults import Crash, Fault, MessageLoss, Partition, Restart, Skew
from simulation.machine import WALL_MS_AT_START
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

CRON: Final = "*/2 * * * *"
NAMES: Final = ("founder", "m1", "m2", "m3", "m4")
FAULTS_END_S: Final = 700.0
END_S: Final = 900.0
FIRST_S: Final = (120_000 - WALL_MS_AT_START % 120_000) / 1000
"""The simulated time at which the schedule is first due."""
TIMES_S: Final = [FIRST_S + 120 * number for number in range(7)]


def simulate(seed: int, faults: Sequence[Fault], missed: MissedRunPolicy = "all") -> dict[float, list[Run]]:
    """Simulate until the cluster settles, and return the runs for each due time with the valid one first."""
    work = Work(median_s=2.0, sigma=0.5)
    swarm = Swarm(SwarmSettings(seed=seed, work=work), [Member(name) for name in NAMES], faults)
    runs_by_time: dict[float, list[Run]] = {}

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(5)
        plan = swarm.blob("founder")
        swarm.machines["founder"].register(Register("tick", plan, None, ("schedule",), ((CRON, "UTC"),), missed))
        await swarm.until(END_S)
        swarm.machines["founder"].register(Unregister("tick"))
        await swarm.wait_for_quiescence()
        check_final_state(swarm)
        state = swarm.machines["m1"].replica.state
        for at_s in TIMES_S:
            trigger_key = TriggerKey("tick", f"schedule/{CRON}/{WALL_MS_AT_START + int(1000 * at_s)}")
            runs = [run for run in state.runs if run.submission and run.submission.op.trigger_key == trigger_key]
            require(
                sum(not run.invalidation for run in runs) == bool(runs), "swarm", f"{len(runs)} valid runs for {at_s}"
            )
            runs_by_time[at_s] = sorted(runs, key=lambda run: bool(run.invalidation))
        require(
            len(state.runs) == sum(map(len, runs_by_time.values())), "swarm", "runs exist for times that were never due"
        )

    swarm.run(scenario)
    return runs_by_time


def random_faults(rng: Random) -> list[Fault]:
    """Return random crashes, partitions, gossip loss and clock skew of a few seconds."""
    faults: list[Fault] = [MessageLoss(0.2, 10, FAULTS_END_S)]
    for name in NAMES:
        faults.append(Skew(name, 1.0, rng.uniform(-4, 4)))
        at_s = rng.uniform(10, FAULTS_END_S - 60)
        kind = rng.choice((Crash, Restart))
        faults.append(kind(name, at_s, rng.choice((1.0, 50.0))))
    for _ in range(2):
        side = frozenset(rng.sample(NAMES, 2))
        from_s = rng.uniform(10, FAULTS_END_S - 80)
        faults.append(Partition(side, frozenset(NAMES) - side, from_s, from_s + rng.choice((5.0, 70.0)), notice_s=1.0))
    return faults


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 6))])
def test_each_due_time_has_one_valid_run_under_random_faults(seed: int) -> None:
    for at_s, runs in simulate(seed, random_faults(Random(f"{seed}/schedules"))).items():
        assert runs, f"no run was started for {at_s}"


def test_no_duplicate_runs_without_partitions() -> None:
    faults = [Crash(name, TIMES_S[number + 1] - 5, 30.0) for number, name in enumerate(NAMES)]
    assert [len(runs) for runs in simulate(1, faults).values()] == [1] * len(TIMES_S)


@pytest.mark.parametrize(("missed", "expected"), [("all", 7), ("latest", 5), ("skip", 4)])
def test_missed_times_follow_the_missed_run_policy(missed: MissedRunPolicy, expected: int) -> None:
    down_s = TIMES_S[4] - TIMES_S[2] + 90  # all machines are down for the third, fourth and fifth due time
    faults = [Crash(name, TIMES_S[2] - 20 + number, 20 + down_s - number) for number, name in enumerate(NAMES)]
    runs = simulate(2, faults, missed)
    assert sum(map(bool, runs.values())) == expected
    assert all(len(due_runs) <= 1 for due_runs in runs.values())
