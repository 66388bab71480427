"""The obstacles that the workflows of a forge would meet on this machine after a migration."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import trio

from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.app.local.obstacle import Obstacle
from coterie.features.prediction.machine import Machine, get_search_path
from coterie.features.prediction.preflight import Capabilities, InspectedJob, find_obstacles
from coterie.sandbox.isolation.isolation import IsolationFailed
from coterie_protocols.workflow.model import PlannedJob, Submission


async def inspect_moved_jobs(
    jobs: Mapping[str, Sequence[tuple[Submission, PlannedJob]]], runner: JobRunner, tree: Path
) -> dict[str, list[Obstacle]]:
    """Return the obstacles of each workflow. The plan itself checks labels, tokens and events."""
    machine = Machine(runner.settings, get_search_path(runner.settings))
    try:
        machine.known_isolation = await runner.find_isolation()
    except IsolationFailed as error:
        machine.known_isolation = error
    capabilities = Capabilities(lambda _: (), False, runner.settings.actions.skipped, machine, "", "", "")

    def inspect(file: str) -> list[Obstacle]:
        inspected = (InspectedJob(job.job, job, submission, has_event=False) for submission, job in jobs[file])
        return find_obstacles(inspected, capabilities, tree)

    return {file: await trio.to_thread.run_sync(inspect, file) for file in jobs}
