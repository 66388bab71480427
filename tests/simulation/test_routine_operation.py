"""Tests everyday behavior: fast shutdown, low idle cost, and tolerance of wrong wall clocks."""

from dataclasses import replace
from typing import Final

import pytest

from coterie_protocols.clock.ops import TaskSpec
from simulation.end import check_final_state
from simulation.faults import Crash, Fault, Restart, Skew
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

BUSY: Final = Work(median_s=30.0, sigma=0.0)


def measure_stop_s(busy: bool, finish: bool = False) -> float:
    """Return the seconds that one of three machines takes to stop."""
    durations: list[float] = []
    members = [Member("founder", ("work", "submit")), Member("m1"), Member("m2")]
    settings = SwarmSettings(seed=1, work=BUSY)
    swarm = Swarm(settings, members, [Restart("m1", 20.0, 30.0, finish)])

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(15)
        if busy:
            swarm.submit("founder", independent_submit(swarm.blob("founder"), 6))
        await swarm.until(20)
        while swarm.machines["m1"].peer is not None:
            await swarm.until(swarm.medium.now() + 0.01)
        durations.append(swarm.medium.now() - 20)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    return durations[0]


def test_an_idle_machine_stops_at_once() -> None:
    assert measure_stop_s(busy=False) < 0.2


def test_busy_machine_releases_its_tasks_and_stops() -> None:
    assert measure_stop_s(busy=True) < 1.0


def test_idle_cluster_does_little_work() -> None:
    members = [Member("founder"), *(Member(f"m{number}") for number in range(1, 6))]
    swarm = Swarm(SwarmSettings(seed=1), members)
    steps: list[int] = []

    async def scenario(swarm: Swarm) -> None:
        for at_s in (60, 120):
            await swarm.until(at_s)
            steps.append(swarm.checkers.steps)

    swarm.run(scenario)
    assert (steps[1] - steps[0]) / len(members) / 60 < 1.0, "steps per second per machine"


def test_observer_does_not_wake_for_queued_work() -> None:
    """The founder's slots stay full, while an observer has free slots that it may not use."""
    members = [Member("founder", slots=1), Member("watcher", ("observe",), slots=4)]
    settings = SwarmSettings(seed=1, work=BUSY)
    swarm = Swarm(settings, members)
    steps: list[int] = []

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(10)
        swarm.submit("founder", independent_submit(swarm.blob("founder"), 4))
        await swarm.until(20)
        steps.append(swarm.checkers.steps)
        await swarm.until(80)
        steps.append(swarm.checkers.steps)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    assert steps[1] - steps[0] < 300


def test_machine_stays_online_after_a_restart_with_clock_rollback() -> None:
    faults: list[Fault] = [Skew("m1", 20.0, -3600.0), Crash("m1", 21.0, 1.0), Skew("m2", 20.0, -3600.0)]
    faults.append(Restart("m2", 21.0, 1.0))
    members = [Member("founder", slots=0), Member("m1", slots=1), Member("m2", slots=1)]
    swarm = Swarm(SwarmSettings(seed=1, work=BUSY, lease_s=3.0), members, faults)

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(40)
        swarm.submit("founder", independent_submit(swarm.blob("founder"), 2))
        await swarm.until(42)
        founder = swarm.machines["founder"].replica.presence
        assert {founder.get_liveness(machine.peer_id) for machine in swarm.machines.values()} <= {"alive", "unknown"}
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    assert len(swarm.journal.attempts) == 2, "no task is taken over from a holder that sends heartbeats"


@pytest.mark.slow
def test_max_parallel_matrix_continues_after_an_abandoned_job() -> None:
    """One job fails after twenty releases. With max-parallel 1, the next one must still start."""
    swarm = Swarm(
        SwarmSettings(seed=1, work=Work(median_s=0.1, give_back_share=1.0)), [Member("founder"), Member("m1")]
    )

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(10)
        op = independent_submit(swarm.blob("founder"), 1)
        jobs = tuple(TaskSpec(f"job ({index})", "job", (), (), max_parallel=1) for index in range(2))
        swarm.submit("founder", replace(op, tasks=jobs))
        await swarm.until(2000)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
