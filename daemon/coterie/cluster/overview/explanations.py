"""Builds the dashboard's view of a run's waiting jobs."""

from itertools import islice
from typing import TYPE_CHECKING, Final

from pydantic_core import from_json, to_json

from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.diagnosis.scheduling import find_obstacles
from coterie.cluster.diagnosis.waiting import NOT_STARTED, explain_waiting
from coterie.cluster.overview.views import ExplainView, WaitingView
from coterie.cluster.views import RunView
from coterie_protocols.clock.ops import RunId

if TYPE_CHECKING:
    from coterie.formats.documents import JobDocument

EXPLAINED_MAX: Final = 100
"""The maximum number of jobs to explain. Each explanation scans all jobs of the run."""


def explain_run(service: DaemonService, view: RunView) -> ExplainView:
    """Explain why the jobs of a run are waiting, up to EXPLAINED_MAX jobs."""
    node = service.peer.node
    run = node.runs.get(RunId(view.run))
    assert run is not None, "the view was just built from this run"
    names = node.members.get_names()
    free = node.capacity.count_free_slots()
    jobs: list[JobDocument] = from_json(to_json(view.jobs))
    waiting = (
        WaitingView(
            job["id"], job["status"], explain_waiting(job, jobs, names), find_obstacles(node, run, job["id"], free)
        )
        for job in jobs
        if job["status"] in NOT_STARTED and not job.get("is_spare")
    )
    return ExplainView(view.run, tuple(islice(waiting, EXPLAINED_MAX)))
