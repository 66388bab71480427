"""Divides a machine between the jobs that are due and the lists, as if all pilots had given everything back.

The division hardly depends on who has a slot now, so it stays the same while slots change hands. That keeps two lists
from taking a slot from each other again and again. The order is:

1. One slot for each list that has had none for PASSED_OVER_S_MAX, for one turn.
2. The ordinary jobs that are due.
3. The lists, one slot at a time, and always the one with the fewest. Those that get none take turns with the others.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final

from coterie_protocols.identity import PeerId
from coterie_protocols.resources import NO_RESOURCES, Resources
from coterie_protocols.scheduling.claims.open_tasks import PASSED_OVER_S_MAX
from coterie_protocols.scheduling.lists.jobs import ListKey
from coterie_protocols.scheduling.settings import MemberLimits

TURN_S: Final = 60.0
"""How long a list keeps its last slot on a machine while another list has none."""

Bidder = ListKey | None
LOAN: Final = None
"""The bidder that stands for all borrowers that have finished their set-up."""


@dataclass(frozen=True, slots=True)
class Need:
    """What one slot's work takes besides the slot. The shell applies the member limits to the loan, which has none."""

    member: PeerId | None = None
    resources: Resources = NO_RESOURCES


@dataclass(frozen=True, slots=True)
class Bid:
    """A bidder has `held` slots, and could use `wanted` in all."""

    bidder: Bidder
    need: Need
    held: int
    wanted: int
    lists: int = 1
    """The number of equal shares to which the bidder is entitled."""
    is_starting: bool = False
    """Whether a borrower is about to set up, or has just done so. It does not wait for another list's turn to end."""


@dataclass(slots=True)
class Room:
    """What remains of a machine. `running` counts the slots that each member has."""

    slots: int
    resources: Resources
    running: Counter[PeerId]
    limits: MemberLimits

    def take(self, need: Need) -> bool:
        """Take one slot if the need fits, and return whether it does."""
        if self.slots <= 0 or not need.resources.fits_in(self.resources):
            return False
        if need.member is not None:
            if self.limits.count_remaining(need.member, self.running[need.member]) == 0:
                return False
            self.running[need.member] += 1
        self.slots -= 1
        self.resources -= need.resources
        return True


@dataclass(frozen=True, slots=True)
class _Period:
    """Since `began_at`, a bidder has had a slot without interruption, or has had none."""

    has_slot: bool
    began_at: float
    was_overdue: bool = False

    @property
    def ends_at(self) -> float:
        """When the turn is over, or the wait has been too long."""
        return self.began_at + (TURN_S if self.has_slot else PASSED_OVER_S_MAX)


@dataclass(slots=True)
class Turns:
    """How long each bidder has had a slot, or has waited for one. Times are monotonic seconds."""

    _periods: dict[Bidder, _Period] = field(default_factory=dict[Bidder, _Period])

    def update(self, bids: Sequence[Bid], now: float) -> None:
        """Record the current bids, and forget all other bidders."""
        self._periods = {bid.bidder: self._periods[bid.bidder] for bid in bids if bid.bidder in self._periods}
        for bid in bids:
            self.record(bid.bidder, now, has_slot=bid.held > 0)

    def record(self, bidder: Bidder, now: float, *, has_slot: bool) -> None:
        previous = self._periods.get(bidder)
        if previous is None:
            self._periods[bidder] = _Period(has_slot, now)
        elif previous.has_slot != has_slot:
            self._periods[bidder] = _Period(has_slot, now, was_overdue=has_slot and now >= previous.ends_at)

    def precedes_jobs(self, bidder: Bidder, now: float) -> bool:
        period = self._periods[bidder]
        if period.has_slot:
            return period.was_overdue and now < period.ends_at
        return now >= period.ends_at

    def get_precedence(self, bid: Bid, now: float) -> tuple[int, float]:
        """Order the bids for a first slot: within their turn, then waiting the longest, then past their turn."""
        period = self._periods[bid.bidder]
        if bid.is_starting:
            return 0, period.began_at
        if not period.has_slot:
            return 2, period.began_at
        return (1 if now < period.ends_at else 3), -period.began_at

    def get_deadline(self, now: float) -> float:
        """Return the next time at which the order changes."""
        return min((period.ends_at for period in self._periods.values() if period.ends_at > now), default=inf)


@dataclass(frozen=True, slots=True)
class Shares:
    """The slots that each bidder should have, and the most ordinary jobs that may be claimed."""

    slots: Counter[Bidder]
    jobs_max: int


def divide(room: Room, jobs: Iterable[Need], bids: Sequence[Bid], turns: Turns, now: float) -> Shares:
    """Divide `room`, which this uses up. `turns` must have been updated with `bids`."""
    slots = Counter[Bidder]()
    bids = sorted(bids, key=lambda bid: turns.get_precedence(bid, now))
    for bid in bids:
        if turns.precedes_jobs(bid.bidder, now) and room.take(bid.need):
            slots[bid.bidder] += 1
    jobs_max = max(0, room.slots)
    for job in jobs:
        if room.slots <= 0:
            break
        room.take(job)

    def get_precedence(bid: Bid) -> tuple[float, bool]:
        """An odd slot stays where it is, because moving it would cost a set-up and gain nothing."""
        count = slots[bid.bidder]
        would_move = count > 0 and count >= bid.held
        return count / bid.lists, would_move

    while bids:
        bid = min(bids, key=get_precedence)
        if slots[bid.bidder] < bid.wanted and room.take(bid.need):
            slots[bid.bidder] += 1
        else:
            bids.remove(bid)
    return Shares(slots, jobs_max)
