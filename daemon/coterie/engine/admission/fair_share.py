"""A fair-share queue that serves the member with the fewest running steps first."""

from collections import OrderedDict
from heapq import heappop, heappush
from typing import Final, Generic, Protocol, TypeVar


class RunningCounter(Protocol):
    """An object that counts its running steps."""

    @property
    def running(self) -> int: ...


class FairShareMember(Protocol):
    """A queue member, ranked by the running steps of its account."""

    @property
    def account(self) -> RunningCounter: ...


M = TypeVar("M", bound=FairShareMember)

_UNRANKED: Final = -1


class FairShareQueue(Generic[M]):
    """A queue ordered by fewest running steps, with ties going to the least recently changed member.

    Members with equal counts share a FIFO queue, and a heap orders those queues. Both are updated lazily, and only when
    there are several members, so the common single-member case is nearly free. Every operation is amortized O(log n) or
    better. `size` is the number of members.
    """

    __slots__ = ("_changed", "_members", "_queues", "_ranks", "_sole_member", "size")

    def __init__(self) -> None:
        self.size = 0
        self._sole_member: M | None = None
        # OrderedDict, because finding the first key of a plain dict is O(n) after many deletions at the front.
        self._members: OrderedDict[M, int] = OrderedDict()  # member -> rank of its queue
        self._changed: dict[M, None] = {}
        self._queues: dict[int, OrderedDict[M, None]] = {}
        self._ranks: list[int] = []  # a heap of the keys of _queues

    def join(self, member: M) -> None:
        """Add a member unless it is already present."""
        if member in self._members:
            return
        if self._sole_member is not None:
            self._changed[self._sole_member] = None  # changes are not tracked for a sole member
        self._sole_member = None if self.size else member
        self.size += 1
        self._members[member] = _UNRANKED
        self._changed[member] = None

    def leave(self, member: M) -> None:
        """Remove a member if it is present."""
        rank = self._members.pop(member, None)
        if rank is None:
            return
        if rank != _UNRANKED:
            del self._queues[rank][member]
        self._changed.pop(member, None)
        self.size -= 1
        self._sole_member = next(iter(self._members)) if self.size == 1 else None

    def mark_changed(self, member: M) -> None:
        """Record that a member's running count changed. Optional while there is only one member."""
        if member in self._members:
            self._changed[member] = None

    def peek(self) -> M:
        """Return the next member to serve. Raise IndexError if the queue is empty."""
        if self._sole_member is not None:
            return self._sole_member
        for member in self._changed:
            self._rerank(member)
        self._changed.clear()
        while not (queue := self._queues[self._ranks[0]]):
            del self._queues[heappop(self._ranks)]
        return next(iter(queue))

    def _rerank(self, member: M) -> None:
        old_rank, rank = self._members[member], member.account.running
        if old_rank != _UNRANKED:
            del self._queues[old_rank][member]
        queue = self._queues.get(rank)
        if queue is None:
            queue = self._queues[rank] = OrderedDict()
            heappush(self._ranks, rank)
        queue[member] = None
        self._members[member] = rank
