"""Claims the jobs of lists that need no slot: dispatchers, and pilots whose result only has to be recorded."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from math import inf
from typing import Final

from coterie_protocols.clock.ops import Claim
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.claims.claimer import Claimer
from coterie_protocols.scheduling.claims.open_tasks import OpenTask
from coterie_protocols.scheduling.claims.placement import record_placement
from coterie_protocols.scheduling.lists.jobs import JobKind, find_dispatcher
from coterie_protocols.scheduling.lists.open_jobs import rank_task
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.sync.messages import DISK

DISPATCHERS_MAX: Final = 16


@dataclass(slots=True)
class SlotlessClaimer:
    """`next_due` is the monotonic time at which `claim_due` next has work to do, unless something changes first."""

    claimer: Claimer
    next_due: float = inf

    def claim_due(self, now: float) -> list[Claim]:
        self.next_due = inf
        if not self.claimer.list_jobs or not self.claimer.may_claim():
            return []
        return [*self._claim_leftovers(now), *self._claim_dispatchers(now)]

    def _is_due(self, due_at: float, now: float) -> bool:
        if due_at > now:
            self.next_due = min(self.next_due, due_at)
        return due_at <= now

    def _claim_leftovers(self, now: float) -> Iterator[Claim]:
        candidates = self.claimer.candidates
        for (id, _), leftovers in list(self.claimer.list_jobs.leftovers.items()):
            run, tasks = candidates.state.run(id), list(leftovers.values())
            if run is None:
                continue
            if candidates.is_isolated() and candidates.requires_connectivity(tasks[0].careful):
                continue
            delay_s = self._count_earlier_closers(run, tasks[0]) * candidates.settings.stagger_s
            for task in tasks:
                # If the dispatcher has reopened and that change is still in the backlog, the pilot needs a slot.
                if self._is_due(task.opens_at + delay_s, now) and self.claimer.needs_no_execution(task.key, run):
                    yield self.claimer.claim(task)

    def _count_earlier_closers(self, run: Run, pilot: OpenTask) -> int:
        """Count the online members that record the leftovers of a list before this peer does.

        One order applies to all pilots of the list, so that a single member records them, and no claims collide. The
        dispatcher's member is first, because it knows of the end before any other.
        """
        candidates = self.claimer.candidates
        dispatcher = find_dispatcher(run, pilot.key[1])
        claim = None if dispatcher is None else run.get_view(dispatcher.id, candidates.state.authority).state.claim
        first = None if claim is None else claim.author
        order = sorted(candidates.get_ranking(pilot), key=lambda peer: peer != first)
        return sum(map(candidates.presence.is_alive, order[: order.index(candidates.me)]))

    def _claim_dispatchers(self, now: float) -> Iterator[Claim]:
        claimer, candidates = self.claimer, self.claimer.candidates
        if not claimer.list_jobs.dispatchers or not candidates.is_offer_known:
            return
        room = self._count_room()
        for task in sorted(claimer.list_jobs.dispatchers.values(), key=lambda task: (task.priority, task.lamport)):
            if not room[candidates.me] or not claimer.would_accept(task):
                continue
            takers = {peer for peer in +room if candidates.is_eligible(peer, task, (DISK,))}
            if self._is_due(rank_task(candidates, task, takers).due_at, now):
                yield claimer.claim(task, record_placement(candidates, task, room, {}))
                room[candidates.me] -= 1

    def _count_room(self) -> Counter[PeerId]:
        """Return how many more dispatchers each member would take."""
        claimer, candidates = self.claimer, self.claimer.candidates
        room = Counter({peer: DISPATCHERS_MAX for peer in candidates.state.members if candidates.get_slots(peer)})
        room -= Counter({candidates.me: len(claimer.held.list_kind(JobKind.DISPATCHER))})
        return room - Counter(
            lease.claim.author
            for key, lease in claimer.leases.items()
            if not lease.expired and candidates.get_kind(lease.claim.author, key) is JobKind.DISPATCHER
        )
