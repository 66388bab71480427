"""Claims jobs and pilots, lends slots and asks pilots to yield, so that the machine approaches its `Shares`.

The shares say who should have a slot, and a slot changes hands only when it is really free. The invariant is:

    the claims that occupy a slot + `loan.lent` <= the slots

It can be exceeded only by lowering the slots, and nothing is then claimed or offered until it holds again.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf

from coterie_protocols.clock.ops import Claim
from coterie_protocols.effects import Effect, ViewChanged
from coterie_protocols.encoding import Cid
from coterie_protocols.resources import NO_RESOURCES
from coterie_protocols.scheduling.claims.claimer import Claimer
from coterie_protocols.scheduling.claims.held_claims import HeldClaim
from coterie_protocols.scheduling.claims.open_tasks import OpenTask
from coterie_protocols.scheduling.lists.due_pilots import DuePilots, find_due_pilots
from coterie_protocols.scheduling.lists.jobs import JobKind, ListKey
from coterie_protocols.scheduling.lists.loan import Loan
from coterie_protocols.scheduling.lists.shares import LOAN, Bid, Need, Room, Shares, Turns, divide
from coterie_protocols.stimuli import LoanUsed

_HeldPilots = Mapping[ListKey, Sequence[HeldClaim]]


@dataclass(slots=True)
class SlotSharing:
    """Shares this machine's slots between ordinary jobs and lists. Times are monotonic seconds."""

    claimer: Claimer
    yielding: frozenset[Cid] = frozenset()
    """The reserving pilots that should release their claims after their current items."""
    next_due: float = inf
    """When the shares can next change without a stimulus."""
    _borrowers: frozenset[Cid] = frozenset()
    """The claims that the shell last reported as wanting slots."""
    _has_new_borrower: bool = False
    _turns: Turns = field(default_factory=Turns)

    def record_use(self, report: LoanUsed, effects: list[Effect]) -> None:
        """Apply a report of the shell. The next `claim_due` uses the slots that it frees."""
        self._borrowers = report.borrowers
        for held in self.claimer.held.list_kind(JobKind.BORROWER):
            if held.claim.cid in report.borrowers and not held.is_set_up:
                held.is_set_up = self._has_new_borrower = True
        self._publish(self.claimer.loan.apply_report(report.serial, report.used), self.yielding, effects)

    def claim_due(self, now: float, effects: list[Effect]) -> list[Claim]:
        """Claim what is due and has room: ordinary jobs, or else pilots. Lend the slots that remain."""
        claimer = self.claimer
        if not any(held.is_set_up for held in claimer.held.values()):
            self._publish(claimer.loan.close(), self.yielding, effects)
        due, pilots = find_due_pilots(claimer, now), self._group_reserving_pilots()
        bids = list(self._iter_bids(due, pilots))
        self._turns.update(bids, now)
        self.next_due = due.next_due
        if not bids:
            claimer.jobs_max = None
            self._publish(claimer.loan.offer(0), frozenset(), effects)
            return claimer.claim_due(now)
        shares = self._divide(bids, now)
        claimer.jobs_max = shares.jobs_max
        if claims := claimer.claim_due(now):
            return claims  # they are held, and so counted, when the scheduler calls again after writing them
        claims = list(self._claim_pilots(due, pilots, shares))
        lendable = max(0, self._count_slots() - claimer.held.count_jobs() - len(claims))
        loan = claimer.loan.offer(min(shares.slots[LOAN], lendable))
        surplus = (held for key, claims_held in pilots.items() for held in claims_held[shares.slots[key] :])
        self._publish(loan, frozenset(held.claim.cid for held in surplus), effects)
        self._has_new_borrower = False
        self._turns.record(LOAN, now, has_slot=loan.offered > 0)
        self.next_due = min(self.next_due, self._turns.get_deadline(now))
        return claims

    def _publish(self, loan: Loan, yielding: frozenset[Cid], effects: list[Effect]) -> None:
        """Set what the shell reads, and wake it if that has changed."""
        if (loan, yielding) != (self.claimer.loan, self.yielding):
            self.claimer.loan, self.yielding = loan, yielding
            effects.append(ViewChanged(None))

    def _count_slots(self) -> int:
        candidates = self.claimer.candidates
        return candidates.get_slots(candidates.me) if self.claimer.may_claim() else 0

    def _group_reserving_pilots(self) -> _HeldPilots:
        """Return the reserving pilots of each list, oldest first. Those that are stopping no longer compete."""
        pilots = defaultdict[ListKey, list[HeldClaim]](list)
        for held in self.claimer.held.list_kind(JobKind.RESERVING_PILOT):
            if held.stop is None:
                pilots[held.list_key].append(held)
        return dict(pilots)

    def _iter_bids(self, due: DuePilots, pilots: _HeldPilots) -> Iterator[Bid]:
        borrowers = self.claimer.held.list_kind(JobKind.BORROWER)
        if count := sum(held.claim.cid in self._borrowers and held.stop is None for held in borrowers):
            offered = self.claimer.loan.offered
            yield Bid(LOAN, Need(), offered, self._count_slots(), count, is_starting=self._has_new_borrower)
        for key, held in pilots.items():
            yield Bid(key, self._get_held_need(held[0]), len(held), len(held) + len(due.lists.get(key, ())))
        for key, tasks in due.lists.items():
            if key not in pilots:
                need = self._get_need(tasks[0])
                yield Bid(key, need, 0, len(tasks), is_starting=not need.resources)

    def _get_need(self, task: OpenTask) -> Need:
        candidates = self.claimer.candidates
        return Need(task.member, candidates.get_request(candidates.me, task.labels))

    def _get_held_need(self, held: HeldClaim) -> Need:
        candidates = self.claimer.candidates
        run = candidates.state.run(held.key[0])
        member = None if run is None else candidates.get_quota_owner(run)
        return Need(member, self.claimer.get_request(candidates.me, held.key))

    def _divide(self, bids: Sequence[Bid], now: float) -> Shares:
        """Compute the shares of what ordinary jobs and set-ups leave of the machine."""
        claimer = self.claimer
        returnable = [self._get_held_need(held) for held in claimer.held.list_kind(JobKind.RESERVING_PILOT)]
        room = Room(
            self._count_slots() - claimer.held.count_jobs() + len(returnable),
            claimer.get_available(returned=sum((need.resources for need in returnable), NO_RESOURCES)),
            claimer.count_running() - Counter(need.member for need in returnable if need.member is not None),
            claimer.member_limits,
        )
        jobs: list[OpenTask] = []
        if room.slots > 0:
            jobs, next_job_at = claimer.preview_jobs(now, room.resources, room.running)
            self.next_due = min(self.next_due, next_job_at)
        return divide(room, map(self._get_need, jobs), bids, self._turns, now)

    def _claim_pilots(self, due: DuePilots, pilots: _HeldPilots, shares: Shares) -> Iterator[Claim]:
        """Claim pilots for the lists that have less than their share, as far as slots and resources are free."""
        claimer = self.claimer
        free = Room(
            claimer.count_local_free_slots(), claimer.get_available(), claimer.count_running(), claimer.member_limits
        )
        for key in sorted(due.lists, key=lambda key: len(pilots.get(key, ()))):
            missing = max(0, shares.slots[key] - len(pilots.get(key, ())))
            for task in due.lists[key][:missing]:
                if free.take(self._get_need(task)):
                    yield claimer.claim(task)
