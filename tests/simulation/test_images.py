"""A job that has an image runs only on machines that offer it, whatever happens to those machines."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.names import IMAGE_LABEL_PREFIX
from coterie_protocols.workflow.model import RunOptions
from coterie_protocols.workflow.planning.job_images import reserve_for_options
from simulation.faults import Pause
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

START_S = 20.0


@pytest.mark.parametrize("seed", [1, 2])
def test_jobs_wait_for_a_machine_that_has_their_image(seed: int) -> None:
    members = [
        Member("founder", labels=frozenset({"ubuntu"})),
        Member("previous", labels=frozenset({"ubuntu", f"{IMAGE_LABEL_PREFIX}1"})),
        Member("current", labels=frozenset({"ubuntu", f"{IMAGE_LABEL_PREFIX}2"})),
    ]
    tasks = tuple(
        reserve_for_options(
            TaskSpec(f"{id_}-{number}", f"{id_}-{number}", (), ("ubuntu",)), RunOptions(images={"ubuntu": id_})
        )
        for id_ in "12"
        for number in range(4)
    )
    work = Work(median_s=4.0, sigma=0.5, longest_s=10.0)
    swarm = Swarm(SwarmSettings(seed=seed, work=work), members, [Pause("current", START_S + 2, 60.0)])

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(START_S)
        swarm.submit("founder", replace(independent_submit(swarm.blob("founder"), 1), tasks=tasks))
        await swarm.until(START_S + 70)
        await swarm.wait_for_quiescence()

    swarm.run(scenario)
    placed = {(attempt.task, attempt.machine) for attempt in swarm.journal.attempts}
    assert placed == {(task.id, "previous" if task.id.startswith("1") else "current") for task in tasks}
