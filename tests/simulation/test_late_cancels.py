"""Tests that cancellations and fail-fast never invalidate a result in a coterie without faults.

A discarded result means that a job has consumed a status which changed afterward, and that the job may run again.
"""

from dataclasses import replace
from random import Random

import pytest

from coterie_protocols.clock.decisions import Discard
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.planning.call_tasks import split_call
from simulation.deployments import build_submit
from simulation.end import check_final_state
from simulation.faults import Slow
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import JOBS_MAX, LABELS, random_submit
from support.nightly import mark_nightly

RUNS = 25


def find_discards(swarm: Swarm) -> list[Discard]:
    return [op for event in swarm.checkers.events.values() for op in event.ops if isinstance(op, Discard)]


def simulate_cancels(seed: int) -> Swarm:
    """Let a member whose messages are delayed cancel random runs, many of which call workflows."""
    rng = Random(f"{seed}/cancels")

    async def scenario(swarm: Swarm) -> None:
        for index in range(RUNS):
            await swarm.until(20 + 10 * index)
            op = random_submit(rng, swarm.blob("founder"), None, call_share=0.3)
            with_if = f"job{rng.randrange(JOBS_MAX)}"
            tasks = tuple(replace(task, conditional=task.conditional or task.job == with_if) for task in op.tasks)
            swarm.submit("founder", replace(op, tasks=tasks, trigger_key=None))
            await swarm.until(20 + 10 * index + rng.uniform(0.1, 6))
            if rng.random() < 0.7:
                swarm.cancel("founder", swarm.acknowledged[-1])
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    members = [Member("founder", slots=0), *(Member(name, labels=frozenset(LABELS), slots=4) for name in "ab")]
    work = Work(median_s=0.4, sigma=0.5, fail_share=0.35)
    swarm = Swarm(SwarmSettings(seed=seed, work=work), members, [Slow("founder", 1.0, 15, 20 + 10 * RUNS)])
    swarm.run(scenario)
    return swarm


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 24))])
def test_late_cancels_discard_no_result(seed: int) -> None:
    assert find_discards(simulate_cancels(seed)) == []


def fail_matrix_of_calls() -> Swarm:
    """Run a matrix of calls that are skipped because their dependency fails. Each call then fails too."""
    calls = (TaskSpec(f"call ({index})", "call", ("build",), (), fail_fast=True) for index in range(2))
    tasks = (TaskSpec("build", "build", (), ()), *(task for call in calls for task in split_call(call)))

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(20)
        swarm.submit("founder", build_submit(swarm.blob("founder"), *tasks))
        await swarm.until(21)
        await swarm.wait_for_quiescence()

    swarm = Swarm(SwarmSettings(seed=1, work=Work(fail_share=1.0)), [Member("founder", slots=1)], [])
    swarm.run(scenario)
    return swarm


def test_failed_call_does_not_cancel_its_own_skipped_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    assert len(fail_matrix_of_calls().journal.attempts) == 2
    monkeypatch.setattr(Run, "_ended_before_cancel", lambda *_: False)
    with pytest.raises(AssertionError, match="started more than once"):
        fail_matrix_of_calls()
