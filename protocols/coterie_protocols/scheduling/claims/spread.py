"""Spreads the jobs of a run over the members that have free slots.

The open jobs are assigned in a fixed order, each to the nearest of the members that have the smallest share of the run
so far. A claim that follows this assignment does not change it for the other jobs, so members agree on it whichever
claims they have seen. Only the time of a claim depends on it, so a disagreement costs at most a competing claim.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from coterie_protocols.clock.ops import RunId
from coterie_protocols.identity import PeerId
from coterie_protocols.resources import Resources
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.open_tasks import OpenTask, TaskKey


def spread_jobs(
    candidates: Candidates,
    waiting: Iterable[OpenTask],
    claims: Iterable[tuple[PeerId, TaskKey]],
    free: Mapping[PeerId, int],
    reserved: Mapping[PeerId, Resources],
) -> None:
    """Set the `assignee` of each waiting job. `claims` has the holder and the key of every claimed task."""
    jobs, claimed = defaultdict[RunId, list[OpenTask]](list), defaultdict[RunId, dict[str, PeerId]](dict)
    for job in waiting:
        job.assignee = None
        if job.may_spread:
            jobs[job.key[0]].append(job)
    for peer, (run, task) in claims:
        claimed[run].setdefault(task, peer)
    for run, siblings in jobs.items():
        claimed[run].update(_iter_ended_siblings(candidates, siblings))
        if len(siblings) > 1 or claimed[run]:
            _assign(candidates, siblings, Counter(claimed[run].values()), Counter(free), reserved)


def _iter_ended_siblings(candidates: Candidates, jobs: Sequence[OpenTask]) -> Iterator[tuple[str, PeerId]]:
    """Yield the ID and member of each job that became ready with `jobs`, and has already run.

    Jobs under `max-parallel` do not become ready together, and the results of a rerun may have been kept.
    """
    run = candidates.state.run(jobs[0].key[0])
    if run is None or run.submission is None or run.submission.op.rerun is not None:
        return
    specs = (run.specs.get(job.key[1]) for job in jobs)
    needs = {spec.needs for spec in specs if spec and not spec.max_parallel}
    for spec in run.specs.values():
        if spec.needs in needs and not spec.deferred:
            view = run.get_view(spec.id, candidates.state.authority)
            if view.done and view.status != "skipped":
                yield spec.id, view.done.header.author


def _assign(
    candidates: Candidates,
    jobs: Sequence[OpenTask],
    counts: Counter[PeerId],
    free: Counter[PeerId],
    reserved: Mapping[PeerId, Resources],
) -> None:
    for job in sorted(jobs, key=_get_order):
        if not (free := +free):
            return
        job.assignee = peer = _choose_member(candidates, job, counts, free, reserved)
        if peer is not None:
            counts[peer] += 1
            free[peer] -= 1


def _get_order(job: OpenTask) -> tuple[bool, bool, bool, str]:
    """Jobs that gain from a certain member choose first. Jobs that may be skipped go last, so they displace none."""
    return job.preferred is None, job.input_holder is None, job.is_conditional, job.key[1]


def _choose_member(
    candidates: Candidates,
    job: OpenTask,
    counts: Counter[PeerId],
    free: Mapping[PeerId, int],
    reserved: Mapping[PeerId, Resources],
) -> PeerId | None:
    def is_available(peer: PeerId) -> bool:
        return candidates.is_eligible(peer, job) and candidates.has_resources(peer, job, reserved)

    peers = [peer for peer in candidates.get_ranking(job) if peer in free]
    peers.sort(
        key=lambda peer: (peer != job.preferred, counts[peer] / candidates.get_slots(peer), peer != job.input_holder)
    )
    for peer in filter(is_available, peers):
        if not any(candidates.is_much_busier(peer, other) and is_available(other) for other in peers):
            return peer
    return None
