"""Tests that rerunning failed runs skips successful jobs, despite crashes and lost gossip."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.ops import Rerun, TaskSpec
from coterie_protocols.scheduling.runs.reruns import build_rerun_specs, get_next_attempt, get_reused_results
from simulation.end import check_final_state
from simulation.faults import Crash, Duplicate, MessageLoss
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit
from support.nightly import mark_nightly

MEMBERS = (Member("founder"), *(Member(f"m{number}") for number in range(4)))
RUNS, JOBS = 3, 10
DEPENDENT = (
    TaskSpec("cells (...)", "cells", ("job0",), (), conditional=True, deferred=True),
    TaskSpec("report", "report", ("cells", "job1"), (), conditional=True),
)


def rerun_failed(swarm: Swarm, name: str) -> None:
    """Rerun all failed runs from the given machine."""
    state = swarm.machines[name].replica.state
    for run in state.runs:
        if run.get_status(state.authority) == "failure":
            assert run.submission is not None
            op, rerun = run.submission.op, Rerun(run.id, get_next_attempt(run, state), failed=True)
            tasks = build_rerun_specs(op.tasks, run, rerun, state.authority)
            swarm.submit(name, replace(op, plan=swarm.blob(name), tasks=tasks, rerun=rerun))


@pytest.mark.slow
@pytest.mark.parametrize("may_work", [True, False])
@pytest.mark.parametrize("seed", [0, *mark_nightly([1])])
def test_reused_jobs_are_not_executed_again(seed: int, may_work: bool) -> None:
    author = Member("author", ("submit", "work") if may_work else ("submit",))
    faults = [MessageLoss(0.3), Duplicate(0.2), Crash("m1", 122.0, 5.0), Crash("m2", 126.0, 30.0)]
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(fail_share=0.3)), [*MEMBERS, author], faults)

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(5)
        for _ in range(RUNS):
            op = independent_submit(swarm.blob("founder"), JOBS)
            swarm.submit("founder", replace(op, tasks=(*op.tasks, *DEPENDENT)))
        await swarm.until(120)
        rerun_failed(swarm, "author")
        await swarm.wait_for_quiescence()
        check_final_state(swarm)
        state = swarm.machines["founder"].replica.state
        reused = [(run.id, task) for run in state.runs for task in get_reused_results(run, state)]
        assert reused, "nothing was run again"
        assert [job for job in reused if swarm.journal.of(*job)] == []

    swarm.run(scenario)
