"""Tests that work is distributed evenly and that few attempts are duplicated."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

import pytest

from simulation.end import check_final_state
from simulation.faults import Delay, Slow
from simulation.runner import Attempt, Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

MACHINES: Final = 10
SLOTS: Final = 2
SUBMITTED_AT_S: Final = 20.0


def simulate_runs(seed: int, runs: int, tasks: int, every_s: float = 0.0) -> list[Attempt]:
    """Simulate runs of independent tasks with log-normal durations, without faults."""
    members = [Member("founder"), *(Member(f"m{number}") for number in range(1, MACHINES))]
    work = Work(median_s=4.0, sigma=0.8, longest_s=60.0)
    swarm = Swarm(SwarmSettings(seed=seed, work=work), members)

    async def scenario(swarm: Swarm) -> None:
        for number in range(runs):
            await swarm.until(SUBMITTED_AT_S + number * every_s)
            name = f"m{1 + number % (MACHINES - 1)}"
            swarm.submit(name, independent_submit(swarm.blob(name), tasks))
        await swarm.until(SUBMITTED_AT_S + runs * every_s)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    return swarm.journal.attempts


def compute_utilization(attempts: Sequence[Attempt]) -> float:
    """Return the fraction of all slots that did useful work while tasks were still waiting."""
    last_start_s = max(attempt.started_s for attempt in attempts)
    finished = [attempt for attempt in attempts if attempt.finished]
    busy_s = sum(min(attempt.ended_s or 0.0, last_start_s) - attempt.started_s for attempt in finished)
    return busy_s / (MACHINES * SLOTS * (last_start_s - SUBMITTED_AT_S))


def count_duplicates(attempts: Sequence[Attempt]) -> int:
    """Count the attempts that more than one machine started."""
    starts = Counter((attempt.run, attempt.task, attempt.number) for attempt in attempts)
    return sum(count - 1 for count in starts.values())


@pytest.mark.parametrize("tasks", [50, *mark_nightly([100, 500])])
def test_burst_of_tasks_is_distributed_evenly(tasks: int) -> None:
    attempts = simulate_runs(seed=1, runs=2, tasks=tasks)
    assert compute_utilization(attempts) > 0.98
    assert count_duplicates(attempts) <= 0.01 * len(attempts)


@pytest.mark.parametrize("runs", [10, *mark_nightly([25, 100])])
def test_no_duplicates_with_spare_capacity(runs: int) -> None:
    attempts = simulate_runs(seed=2, runs=runs, tasks=2, every_s=2.0)
    assert len(attempts) == 2 * runs
    assert count_duplicates(attempts) == 0


@pytest.mark.parametrize("seed", [1, *mark_nightly(range(2, 50))])
def test_every_job_starts_once_however_slow_the_healthy_members_are(seed: int) -> None:
    members = [Member(name) for name in ("founder", "m1", "m2", "m3")]
    faults = [Delay(0.001, 1.5, SUBMITTED_AT_S), Slow("m1", 2.0, SUBMITTED_AT_S, 60.0)]
    swarm = Swarm(SwarmSettings(seed=seed, lease_s=30.0), members, faults)

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(SUBMITTED_AT_S)
        for name in ("m1", "m2", "m3"):
            swarm.submit(name, independent_submit(swarm.blob(name), 8))
        await swarm.until(SUBMITTED_AT_S + 10)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    assert len(swarm.journal.attempts) == 3 * 8
