"""The items that wait for a lease. With groups, the first item of each stands for all of it."""

import heapq
from collections import deque
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from math import inf
from typing import Final

from coterie.features.items.ledger.hosts import Hosts
from coterie.features.items.ledger.machines import Failure
from coterie.features.items.ledger.placement import Placement
from coterie.lists.plan import InputKey

WAITING_MAX: Final = 10_000
"""While this many items wait for a retry, no fresh ones start, so that quick failures cannot fill the memory."""


@dataclass(slots=True)
class Work:
    """An item that has no result yet."""

    position: int
    failures: tuple[Failure, ...] = ()
    is_suspect: bool = False
    """Whether it has to run alone on its pilot."""
    first_granted_at: float = inf
    """Of the first try that has failed."""
    errors: tuple[str, ...] = ()


class Backlog:
    """An item is *fresh* until its first lease, and costs one byte. If it comes back, it *waits*, and goes first.

    The `placement` chooses the fresh items. With `hosts`, those choose them instead, and delay the others. At most
    `budget` items stop being fresh.
    """

    def __init__(self, is_fresh: bytearray, inputs: Mapping[int, InputKey], hosts: Hosts | None, budget: float) -> None:
        self._hosts = hosts
        self.budget = budget
        self._is_fresh = is_fresh
        self.fresh_count = is_fresh.count(1)
        self.placement = Placement(is_fresh, inputs)
        self._waiting: dict[int, Work] = {}
        self._delayed: list[tuple[float, int]] = []
        """A heap of the waiting items that are not due yet. It can have entries of items that were withdrawn."""
        self._due: dict[frozenset[str], deque[int]] = {}
        """The other waiting items, by the machines on which they have failed. It can have withdrawn ones too."""
        self.suspects: dict[int, Work] = {}

    def __len__(self) -> int:
        return self.fresh_count + len(self._waiting) + len(self.suspects)

    def __contains__(self, position: int) -> bool:
        return bool(self._is_fresh[position]) or position in self._waiting or position in self.suspects

    def extend(self, count: int) -> None:
        """The `hosts` must have the new items."""
        start = len(self._is_fresh)
        self._is_fresh += b"\1" * count
        self.fresh_count += count
        self.placement.extend(start, start + count)

    def put(self, work: Work, due_at: float) -> None:
        if work.is_suspect:
            self.suspects[work.position] = work
        else:
            self._waiting[work.position] = work
            heapq.heappush(self._delayed, (due_at, work.position))

    def withdraw(self, position: int, number: int) -> Work | None:
        """Take an item for the try that a pilot says it has, unless the item is taken or has got beyond that try."""
        if self._is_fresh[position]:
            return self._begin(position)
        work = self._waiting.get(position)
        if work is None or len(work.failures) >= number:
            return None
        return self._waiting.pop(position)

    def _begin(self, position: int) -> Work:
        self._is_fresh[position] = 0
        self.fresh_count -= 1
        self.budget -= 1
        return Work(position)

    def advance(self, now: float) -> None:
        """A host releases one parked item at a time. The start of any of its items leads to the next release."""
        while self._delayed and self._delayed[0][0] <= now:
            self._make_due(heapq.heappop(self._delayed)[1])
        for parked in self._hosts.advance(now) if self._hosts is not None else ():
            while parked and not self._make_due(parked.popleft()):
                pass

    def _make_due(self, position: int) -> bool:
        """Return False if the item has been withdrawn."""
        work = self._waiting.get(position)
        if work is not None:
            failed_on = frozenset(failure.machine for failure in work.failures)
            self._due.setdefault(failed_on, deque()).append(position)
        return work is not None

    def get_next_due(self) -> float:
        host_due_at = inf if self._hosts is None else self._hosts.get_next_due()
        return min(host_due_at, self._delayed[0][0] if self._delayed else inf)

    def take(self, machine: str, usable: AbstractSet[str]) -> Work | None:
        """Return the next item for a machine, given all machines that could take one."""
        return self._take_waiting(machine, usable) or self._take_fresh(machine)

    def _take_waiting(self, machine: str, usable: AbstractSet[str]) -> Work | None:
        """A machine gets an item that has failed on it only if that has failed on all others too."""
        while True:
            allowed = (failed_on for failed_on in self._due if machine not in failed_on or usable <= failed_on)
            failed_on = next(allowed, None)
            if failed_on is None:
                return None
            position = self._due[failed_on].popleft()
            if not self._due[failed_on]:
                del self._due[failed_on]
            work = self._waiting.get(position)
            if work is None or failed_on != {failure.machine for failure in work.failures}:
                continue
            if self._hosts is None or not self._hosts.is_cooling(position):
                return self._waiting.pop(position)
            self._hosts.park(position)

    def _take_fresh(self, machine: str) -> Work | None:
        if not self.fresh_count or len(self._waiting) >= WAITING_MAX or self.budget <= 0:
            return None
        if self._hosts is not None:
            position = self._hosts.take_fresh(self._is_fresh)
            return None if position is None else self._begin(position)
        return self._begin(self.placement.choose(machine))
