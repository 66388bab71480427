"""Admission queues. A pool of similar requests has one share per workflow, and a share has one lane per execution."""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from typing import Any, Final, Generic, Protocol, TypeVar

from coterie.engine.admission.fair_turns import FairTurns

GARBAGE_MAX: Final = 32
"""How far the withdrawn entries of a queue may outnumber its waiting requests before it is compacted."""

Ticket = tuple[str, int]
"""An execution ID and the position of a step in that execution."""

CLASSES: Final = 10
"""The number of priority classes. Priorities outside 0 to 9 are clamped."""

PoolKey = tuple[int, tuple[tuple[str, float], ...]]
"""A priority class and the requested resources, sorted by name."""


@dataclass(slots=True, eq=False)
class StepRequest:
    """A request to start a ready step. StepAdmission owns it from `offer` until it is released or withdrawn.

    A lower `priority` runs first. `since_s` is when the step became ready, on the clock passed to `admit`. `resources`
    are held while the step runs. Requests that share a `key` run one at a time.
    """

    ticket: Ticket
    workflow: str
    execution: str
    priority: float
    since_s: float
    resources: Mapping[str, float] | None = None
    key: str = ""
    # Set by `offer`: the sort key, the lane, and the queue that currently holds the request.
    order: float = field(init=False, repr=False)
    number: int = field(init=False, repr=False)
    lane: "Lane" = field(init=False, repr=False)
    queue: "RequestQueue | None" = field(init=False, repr=False)


_Item = tuple[float, int, StepRequest]


class RequestQueue:
    """A priority queue of requests, ordered by `order` and then `number`.

    Most requests arrive in order and are appended to a deque in O(1); the others go to a heap. Withdrawn entries are
    deleted lazily, when they reach the front or become too numerous.
    """

    __slots__ = ("_early", "_steady", "waiting")

    def __init__(self) -> None:
        self.waiting = 0
        self._steady: deque[_Item] = deque()
        self._early: list[_Item] = []

    def push(self, request: StepRequest) -> None:
        item = (request.order, request.number, request)
        if not self._steady or self._steady[-1] < item:
            self._steady.append(item)
        else:
            heappush(self._early, item)
        request.queue = self
        self.waiting += 1

    def first(self) -> StepRequest:
        """Return the first waiting request without removing it. Raise IndexError if there is none."""
        early, steady = self._early, self._steady
        while steady and not self._waits(steady[0]):
            steady.popleft()
        if not early:
            return steady[0][2]
        while early and not self._waits(early[0]):
            heappop(early)
        return (early[0] if early and (not steady or early[0] < steady[0]) else steady[0])[2]

    def take(self, first: StepRequest) -> None:
        """Remove the request that `peek` just returned."""
        if self._steady and self._steady[0][2] is first:
            self._steady.popleft()
        else:
            heappop(self._early)
        self.waiting -= 1
        first.queue = None

    def withdraw(self, request: StepRequest) -> None:
        """Remove a request from any position in the queue."""
        request.queue = None
        self.waiting -= 1
        if len(self._steady) + len(self._early) > 2 * self.waiting + GARBAGE_MAX:
            self._steady = deque(filter(self._waits, self._steady))
            self._early = list(filter(self._waits, self._early))
            heapify(self._early)

    def _waits(self, item: _Item) -> bool:
        # Compare the number too, because a withdrawn request may have been offered again.
        return item[2].queue is self and item[2].number == item[1]


def priority_class(priority: float) -> int:
    """Return the integer part of a priority, clamped to the valid classes."""
    return int(priority) if 0.0 <= priority < CLASSES else 0 if priority < 0.0 else CLASSES - 1


class Pool:
    """Requests with the same priority class and resources. If the first cannot start, none can.

    `served_s` is when a request last started, or when the first one arrived. `blocked_s` is when the pool became
    blocked on resources. `reserved_for` is the request for which those resources are reserved, if any.
    """

    __slots__ = ("blocked_s", "kept_for", "priority_class", "served_s", "shares", "waiting")

    def __init__(self, class_: int) -> None:
        self.priority_class = class_
        self.shares: FairTurns[Share] = FairTurns()
        self.waiting = 0
        self.served_s = 0.0
        self.blocked_s: float | None = None
        self.kept_for: StepRequest | None = None

    def level(self, now_s: float, ageing_s: float) -> int:
        """Return the priority class minus one for each `ageing_s` since the pool was last served."""
        return self.priority_class - int(max(now_s - self.served_s, 0.0) / ageing_s)

    def served(self, now_s: float) -> None:
        """Record that one of the pool's requests started."""
        self.served_s = now_s
        self.blocked_s = None

    def blocked(self, now_s: float, reserved_for: StepRequest | None) -> None:
        """Record that the resources of the first request are in use or reserved for another request."""
        if self.blocked_s is None:
            self.blocked_s = now_s
        self.kept_for = reserved_for


class QueuePlace(Protocol):
    """An account's entry in a pool: a share or a lane."""

    @property
    def turns(self) -> FairTurns[Any]: ...

    def refresh(self) -> None:
        """Join the fair-share queue if a request is eligible to start, otherwise leave it."""
        ...


P = TypeVar("P", bound=QueuePlace)


class StepAccount(Generic[P]):
    """The step counts and pool memberships of one workflow or execution.

    A `max_running` of 0 means unlimited. `open` is true if the account is neither paused nor at its limit.
    """

    __slots__ = ("max_running", "name", "open", "paused", "places", "running", "waiting")

    def __init__(self, name: str, max_running: int, paused: bool) -> None:
        self.name = name
        self.running = 0
        self.waiting = 0
        self.max_running = max_running
        self.paused = paused
        self.open = not paused
        self.places: dict[PoolKey, P] = {}

    def limit(self, max_running: int, paused: bool) -> None:
        """Set the concurrency limit and the paused state."""
        self.max_running, self.paused = max_running, paused
        self._refresh()

    def started(self) -> None:
        self.running += 1
        self._moved()

    def ended(self) -> None:
        self.running -= 1
        self._moved()

    def _moved(self) -> None:
        if self.open != (not self.max_running or self.running < self.max_running):
            self._refresh()
        for membership in self.places.values():
            if membership.turns.size > 1:
                membership.turns.moved(membership)

    def _refresh(self) -> None:
        self.open = not self.paused and (self.max_running == 0 or self.running < self.max_running)
        for membership in self.places.values():
            membership.refresh()


class Share:
    """One workflow's share of a pool."""

    __slots__ = ("account", "lanes", "pool", "turns")

    def __init__(self, account: "StepAccount[Share]", pool: Pool) -> None:
        self.account: StepAccount[Share] = account
        self.pool: Pool = pool
        self.turns: FairTurns[Share] = pool.shares
        self.lanes: FairTurns[Lane] = FairTurns()

    def refresh(self) -> None:
        """Join the pool's fair-share queue if any lane has an eligible request, otherwise leave it."""
        if self.lanes.size and self.account.open:
            self.turns.join(self)
        else:
            self.turns.leave(self)


class Lane:
    """One execution's request queue in a pool."""

    __slots__ = ("account", "pool", "queue", "share", "turns")

    def __init__(self, account: "StepAccount[Lane]", share: Share) -> None:
        self.account: StepAccount[Lane] = account
        self.share: Share = share
        self.pool: Pool = share.pool
        self.turns: FairTurns[Lane] = share.lanes
        self.queue = RequestQueue()

    def refresh(self) -> None:
        """Join the share's fair-share queue if any request is eligible, otherwise leave it."""
        turns = self.turns
        old_size = turns.size
        if self.queue.waiting and self.account.open:
            turns.join(self)
        else:
            turns.leave(self)
        if (old_size == 0) != (turns.size == 0):
            self.share.refresh()

    def push(self, request: StepRequest) -> None:
        """Queue a request in this lane."""
        pool = self.pool
        if pool.waiting == 0:
            pool.served_s = request.since_s
        pool.waiting += 1
        self.queue.push(request)
        if self.queue.waiting == 1:
            self.refresh()

    def withdraw(self, request: StepRequest) -> None:
        """Remove a waiting request."""
        self.queue.withdraw(request)
        self._left()

    def take(self, first: StepRequest) -> None:
        """Remove the first request, which has been admitted."""
        self.queue.take(first)
        self._left()

    def _left(self) -> None:
        pool = self.pool
        pool.waiting -= 1
        if pool.waiting == 0:
            pool.blocked_s = None
        if self.queue.waiting == 0:
            self.refresh()
