"""The results of a map are copied before their job ends, and the view of its many jobs is cheap."""

import pytest
import trio

from coterie.cluster.job_view_cache import JobViewCache
from coterie.cluster.repair.early_copies import copy_artifact
from coterie.cluster.view_builders import build_run_view
from coterie_protocols.clock.job_files import Artifact
from simulation.faults import Crash, Pause
from simulation.swarm import Swarm, SwarmSettings
from simulation.test_repair import Team
from simulation.test_spread import START_S, list_members
from simulation.workloads import independent_submit

pytestmark = pytest.mark.slow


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
