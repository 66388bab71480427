"""What the ledger knows about one pilot."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from coterie.features.items.ledger.backlog import Work
from coterie.features.items.ledger.group import Group
from coterie.features.items.ledger.leases import Lease, Step

LEASE_S: Final = 0.2
"""A lease has as many items as are expected to take this long, so that short ones need no round trip each."""
LEASE_ITEMS_MAX: Final = 256


@dataclass(slots=True)
class HeldLease:
    """A lease, with the items on which its pilot has not reported yet."""

    lease: Lease
    work: dict[int, Work]
    granted_at: float


@dataclass(slots=True)
class PilotState:
    machine: str
    slots: int = 0
    is_ready: bool = False
    """Whether its set-up has ended."""
    has_had_slots: bool = False
    """Its machine lends them a moment after the set-up."""
    requests: dict[int, int] = field(default_factory=dict[int, int])
    """The number of each unanswered request, by lane."""
    held: dict[int, HeldLease] = field(default_factory=dict[int, HeldLease])
    """By request."""
    groups: dict[int, Group] = field(default_factory=dict[int, Group])
    """By lane."""
    lease_size: int = 1
    is_exclusive: bool = False
    """Whether what it was given last has to run alone."""

    @property
    def load(self) -> float:
        return len(self.held) / max(1, self.slots)

    def iter_work(self) -> Iterator[Work]:
        """Yield what goes back to the backlog if the pilot leaves."""
        for group in self.groups.values():
            yield group.head
        for held in self.held.values():
            if held.lease.step is Step.SEPARATE:
                yield from held.work.values()

    def list_current(self) -> list[int]:
        """Return the position of the item that each lane is running, as far as the reports say."""
        return [next(iter(held.work)) for held in self.held.values() if held.work]

    def resize_leases(self, count: int, took_s: float) -> None:
        """Grow gradually, because the first items can be much shorter than the rest."""
        expected = count * LEASE_S / max(took_s, 1e-6)
        self.lease_size = max(1, min(round(expected), 4 * self.lease_size, LEASE_ITEMS_MAX))
