"""The batches of a map share the machines with each other and with other runs."""

from collections import Counter
from dataclasses import replace
from unittest.mock import patch

import pytest
import trio

from coterie.cluster.job_view_cache import JobViewCache
from coterie.cluster.repair.early_copies import copy_artifact
from coterie.cluster.view_builders import build_run_view
from coterie.engine.distributed.division import BATCHES_MAX, Division, MapLimits, divide, name_batch
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.stimuli import TaskResult
from simulation.end import check_final_state
from simulation.faults import Crash, Delay, Pause
from simulation.runner import Attempt, FakeRunner
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_repair import Team
from simulation.test_spread import START_S, list_members
from simulation.workloads import independent_submit
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

ITEM_S = 0.5
JOB_START_S = 1.0
PUSH_S = START_S + 10


def simulate_map(division: Division, members, seed: int, slow: str = "", pusher: str = "", faults=()) -> list[Attempt]:
    sizes = {f"fetch--batch ({name_batch(batch)})": size for batch, size in enumerate(division.sizes)}
    batches = tuple(TaskSpec(id_, "fetch--batch", (), (), max_parallel=division.window) for id_ in sizes)

    async def work(self, task, rng, attempt):
        slowness = 3 if attempt.machine == slow else 1
        await trio.sleep(slowness * (JOB_START_S + ITEM_S * sizes.get(task.task, 0)))
        attempt.finished = True
        return TaskResult("success", {"token": f"{task.attempt}/{task.claim}"})

    async def scene(swarm: Swarm) -> None:
        await swarm.until(START_S)
        swarm.submit("founder", replace(independent_submit(swarm.blob("founder"), 1), tasks=batches))
        await swarm.until(PUSH_S)
        if pusher:
            swarm.submit(pusher, independent_submit(swarm.blob(pusher), 1))
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm = Swarm(SwarmSettings(seed=seed), members, [Delay(0.001, 0.02), *faults])
    with patch.object(FakeRunner, "_work_on", work):
        swarm.run(scene)
    return swarm.journal.attempts


def measure_slow_machine(seed: int) -> float:
    """Return the time of 4,800 items on eight machines, of which one is three times slower, relative to the ideal."""
    attempts = simulate_map(divide(4800, MapLimits(8, BATCHES_MAX)), list_members(8, 1), seed, slow=f"m{1 + seed % 7}")
    return (max(attempt.ended_s for attempt in attempts) - START_S) / (4800 * ITEM_S / (7 + 1 / 3))


@pytest.mark.parametrize("seed", [*range(2), *mark_nightly(range(2, 30))])
def test_a_slow_machine_takes_fewer_batches(seed: int) -> None:
    assert measure_slow_machine(seed) <= 1.25


@pytest.mark.parametrize("pusher", ["founder", "m1"])
def test_another_run_waits_for_one_batch(pusher: str) -> None:
    attempts = simulate_map(divide(600, MapLimits(2, BATCHES_MAX)), list_members(2, 1), 0, pusher=pusher)
    assert "batch" not in next(attempt.task for attempt in attempts if attempt.started_s > PUSH_S)


def test_a_machine_that_joins_helps() -> None:
    members = [*list_members(1, 1), Member("late", slots=1, joins_at_s=PUSH_S)]
    attempts = simulate_map(divide(600, MapLimits(1, BATCHES_MAX)), members, 0)
    assert Counter(attempt.machine for attempt in attempts)["late"] >= 2


@pytest.mark.parametrize("seed", [*range(3), *mark_nightly(range(3, 30))])
def test_totals_hold_when_a_machine_crashes(seed: int) -> None:
    division = divide(400, MapLimits(2, BATCHES_MAX), rate=1.0)
    attempts = simulate_map(division, list_members(3, 2), seed, faults=[Crash("m1", PUSH_S + seed, 50)])
    for attempt in attempts:
        assert sum(other.started_s <= attempt.started_s < other.ended_s for other in attempts) <= division.window


@pytest.mark.parametrize("fault", [Crash("b", 19, 100, notice_s=30), Pause("c", 19, 100)])
def test_a_result_is_on_other_machines_before_its_job_ends(fault) -> None:
    team = Team(faults=[fault])

    async def scene(swarm: Swarm) -> None:
        await swarm.until(20)
        blob = swarm.blob("a", b"results")
        assert await copy_artifact(team.repairers["a"].client, Artifact("results", blob, 7, 0), ())
        assert sum(machine.files.has(blob) for machine in swarm.machines.values()) == 3

    team.swarm.run(scene)


def test_a_watcher_rebuilds_only_the_jobs_that_have_changed() -> None:
    swarm = Swarm(SwarmSettings(seed=0), list_members(1, 2))

    async def scene(swarm: Swarm) -> None:
        await swarm.until(START_S)
        node = swarm.machines["founder"].peer.node
        run = node.runs.get(await node.submit(independent_submit(swarm.blob("founder"), 1000)))
        cache = JobViewCache()
        await trio.sleep(5)
        before = build_run_view(node, run, {}, trio.current_time(), cache=cache).jobs
        await trio.sleep(4)
        after = build_run_view(node, run, {}, trio.current_time(), cache=cache).jobs
        assert 2 < sum(old is not new for old, new in zip(before, after, strict=True)) < 30
        assert [job.status for job in after] == [job.status for job in build_run_view(node, run, {}).jobs]

    swarm.run(scene)
