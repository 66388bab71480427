"""Explains why the jobs of a run wait, and what stands in the way on each machine."""

from collections.abc import Mapping
from itertools import islice
from typing import Final

from pydantic_core import from_json, to_json

from coterie.cluster.daemon_service import Service
from coterie.cluster.overview.run_rows import NOT_BEGUN
from coterie.cluster.overview.views import ExplainView, WaitingView
from coterie.cluster.overview.why_waiting import why_waiting
from coterie.cluster.view_building import name_of
from coterie.cluster.views import ObstacleView, RunView
from coterie.cluster.why_queued import obstacles, refusal_by_each
from coterie_protocols.clock.ops import RunId
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.run import Run

EXPLAINED_MAX: Final = 100
"""The jobs that are explained: for each of them all others are looked through."""


def explained(service: Service, view: RunView) -> ExplainView:
    """Explains why the jobs of a run wait, the first hundred of them."""
    replica = service.peer.replica
    found = replica.state.run(RunId(view.run))
    assert found is not None, "it has just been shown"
    names: dict[str, str] = {peer: name_of(replica, peer) for peer in replica.state.members}
    jobs = from_json(to_json(view.jobs))
    waiting = islice((job for job in jobs if job["status"] in NOT_BEGUN), EXPLAINED_MAX)
    free = replica.scheduler.claimer.free_slots()
    told = ((job["id"], job["status"], why_waiting(job, jobs, names)) for job in waiting)
    return ExplainView(view.run, tuple(WaitingView(*each, _machines(replica, found, each[0], free)) for each in told))


def _machines(replica: Replica, run: Run, task: str, free: Mapping[PeerId, int]) -> tuple[ObstacleView, ...]:
    """Finds what stands in the way on the machines that take jobs."""
    spec = run.specs.get(task)
    if spec is None:  # a job of a run that one machine takes as a whole
        return ()
    told = refusal_by_each(spec, replica, run)
    return obstacles((peer, why or _obstacle(replica, peer, free.get(peer, 0))) for peer, why in told)


def _obstacle(replica: Replica, peer: PeerId, free: int) -> str:
    """The reason why a machine that may run a job does not."""
    if peer != replica.me and not replica.presence.alive(peer):
        return "is away"
    slots = replica.scheduler.candidates.slots_of(peer)
    if not slots:
        return "takes no jobs"
    return "" if free > 0 else f"all its slots are taken: {slots}"
