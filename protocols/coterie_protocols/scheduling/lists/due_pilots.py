"""Finds the open pilots that this peer would claim now if it had room for them."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Final

from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.claims.claimer import Claimer
from coterie_protocols.scheduling.claims.open_tasks import OpenTask
from coterie_protocols.scheduling.lists.jobs import JobKind, ListKey, is_pilot, list_pilots
from coterie_protocols.scheduling.lists.open_jobs import rank_task, sort_by_preference
from coterie_protocols.scheduling.runs.run import Run

BORROWERS_MAX: Final = 16


@dataclass(slots=True)
class DuePilots:
    """The due pilots of each list, best first, and the monotonic time at which more become due."""

    lists: dict[ListKey, list[OpenTask]] = field(default_factory=dict[ListKey, list[OpenTask]])
    next_due: float = inf


def find_due_pilots(claimer: Claimer, now: float) -> DuePilots:
    """Return the due pilots. A list that would borrow slots here has at most one."""
    candidates, me = claimer.candidates, claimer.candidates.me
    due = DuePilots()
    if not claimer.may_claim_jobs() or not candidates.get_slots(me):
        return due
    borrowers = claimer.held.list_kind(JobKind.BORROWER)
    borrowing_lists, borrower_count = {held.list_key for held in borrowers}, len(borrowers)
    for key, tasks in claimer.list_jobs.pilots.items():
        sample = next(iter(tasks.values()))  # the pilots of a list differ only in their IDs
        is_borrower = candidates.get_kind(me, sample.key) is JobKind.BORROWER
        if key in borrowing_lists or (is_borrower and borrower_count >= BORROWERS_MAX):
            continue
        run = candidates.state.run(key[0])
        if run is None or not claimer.would_accept(sample) or me in _get_failed_members(claimer, run):
            continue
        takers = _find_takers(claimer, run, key[1], sample)
        ranked = [rank_task(candidates, task, takers) for task in tasks.values()]
        pilots = sort_by_preference(me, (item for item in ranked if item.due_at <= now))
        due.next_due = min([due.next_due, *(item.due_at for item in ranked if item.due_at > now)])
        if pilots:
            due.lists[key] = pilots[:1] if is_borrower else pilots
            borrower_count += is_borrower
    return due


def _find_takers(claimer: Claimer, run: Run, job: str, pilot: OpenTask) -> set[PeerId]:
    """Return the members that could take a pilot of a list now."""
    candidates = claimer.candidates
    leases = (claimer.leases.get((run.id, task)) for task in list_pilots(run, job))
    holders = {lease.claim.author for lease in leases if lease is not None and not lease.expired}
    excluded = {peer for peer in holders if candidates.get_kind(peer, pilot.key) is JobKind.BORROWER}
    excluded |= _get_failed_members(claimer, run)
    reserved = claimer.sum_reserved() if pilot.requests_resources else {}
    free = (peer for peer, slots in claimer.count_free_slots().items() if slots > 0 and peer not in excluded)
    return {
        peer for peer in free if candidates.is_eligible(peer, pilot) and candidates.has_resources(peer, pilot, reserved)
    }


def _get_failed_members(claimer: Claimer, run: Run) -> frozenset[PeerId]:
    cache = claimer.list_jobs.failed_members
    if run.id not in cache:
        cache[run.id] = frozenset(_iter_failed_members(claimer, run))
    return cache[run.id]


def _iter_failed_members(claimer: Claimer, run: Run) -> Iterator[PeerId]:
    """Yield the members on which a pilot has failed. Recording a predetermined failure says nothing about a member."""
    for spec in filter(is_pilot, run.specs.values()):
        done = run.get_view(spec.id, claimer.candidates.state.authority).done
        if done is None or done.op.status != "failure":
            continue
        predetermined = claimer.results.get((run.id, spec.id))
        if predetermined is None or predetermined.reason != done.op.reason:
            yield done.header.author
