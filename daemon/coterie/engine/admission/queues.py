"""Admission queues. A pool of similar requests has one share per workflow, and a share has one lane per execution."""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from typing import Any, Final, Generic, Protocol, TypeVar

from coterie.engine.admission.fair_share import FairShareQueue

GARBAGE_MAX: Final = 32
"""How far the withdrawn entries of a queue may outnumber its waiting requests before it is compacted."""

Ticket = tuple[str, int]
"""An execution ID and the position of a step in that execution."""

PRIORITY_CLASSES: Final = 10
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

    __slots__ = ("_in_order", "_out_of_order", "waiting")

    def __init__(self) -> None:
        self.waiting = 0
        self._in_order: deque[_Item] = deque()
        self._out_of_order: list[_Item] = []

    def push(self, request: StepRequest) -> None:
        item = (request.order, request.number, request)
        if not self._in_order or self._in_order[-1] < item:
            self._in_order.append(item)
        else:
            heappush(self._out_of_order, item)
        request.queue = self
        self.waiting += 1

    def peek(self) -> StepRequest:
        """Return the first waiting request without removing it. Raise IndexError if there is none."""
        early, steady = self._out_of_order, self._in_order
        while steady and not self._is_waiting(steady[0]):
            steady.popleft()
        if not early:
            return steady[0][2]
        while early and not self._is_waiting(early[0]):
            heappop(early)
        return (early[0] if early and (not steady or early[0] < steady[0]) else steady[0])[2]

    def take(self, first: StepRequest) -> None:
        """Remove the request that `peek` just returned."""
        if self._in_order and self._in_order[0][2] is first:
            self._in_order.popleft()
        else:
            heappop(self._out_of_order)
        self.waiting -= 1
        first.queue = None

    def withdraw(self, request: StepRequest) -> None:
        """Remove a request from any position in the queue."""
        request.queue = None
        self.waiting -= 1
        if len(self._in_order) + len(self._out_of_order) > 2 * self.waiting + GARBAGE_MAX:
            self._in_order = deque(filter(self._is_waiting, self._in_order))
            self._out_of_order = list(filter(self._is_waiting, self._out_of_order))
            heapify(self._out_of_order)

    def _is_waiting(self, item: _Item) -> bool:
        # Compare the number too, because a withdrawn request may have been offered again.
        return item[2].queue is self and item[2].number == item[1]


def get_priority_class(priority: float) -> int:
    """Return the integer part of a priority, clamped to the valid classes."""
    return int(priority) if 0.0 <= priority < PRIORITY_CLASSES else 0 if priority < 0.0 else PRIORITY_CLASSES - 1


class Pool:
    """Requests with the same priority class and resources. If the first request cannot start, none can.

    `served_s` is when a request last started, or when the first one arrived. `blocked_s` is when the pool became
    blocked on resources. `reserved_for` is the request for which those resources are reserved, if any.
    """

    __slots__ = ("blocked_s", "priority_class", "reserved_for", "served_s", "shares", "waiting")

    def __init__(self, class_: int) -> None:
        self.priority_class = class_
        self.shares: FairShareQueue[Share] = FairShareQueue()
        self.waiting = 0
        self.served_s = 0.0
        self.blocked_s: float | None = None
        self.reserved_for: StepRequest | None = None

    def get_effective_class(self, now_s: float, ageing_s: float) -> int:
        """Return the priority class minus one for each `ageing_s` since the pool was last served."""
        return self.priority_class - int(max(now_s - self.served_s, 0.0) / ageing_s)

    def mark_served(self, now_s: float) -> None:
        """Record that one of the pool's requests started."""
        self.served_s = now_s
        self.blocked_s = None

    def mark_blocked(self, now_s: float, reserved_for: StepRequest | None) -> None:
        """Record that the resources of the first request are in use or reserved for another request."""
        if self.blocked_s is None:
            self.blocked_s = now_s
        self.reserved_for = reserved_for


class PoolMembership(Protocol):
    """An account's entry in a pool: a share or a lane."""

    @property
    def fair_queue(self) -> FairShareQueue[Any]: ...

    def refresh(self) -> None:
        """Join the fair-share queue if a request is eligible to start, otherwise leave it."""
        ...


P = TypeVar("P", bound=PoolMembership)


class StepAccount(Generic[P]):
    """The step counts and pool memberships of one workflow or execution.

    A `max_running` of 0 means unlimited. `open` is true if the account is neither paused nor at its limit.
    """

    __slots__ = ("max_running", "memberships", "name", "open", "paused", "running", "waiting")

    def __init__(self, name: str, max_running: int, paused: bool) -> None:
        self.name = name
        self.running = 0
        self.waiting = 0
        self.max_running = max_running
        self.paused = paused
        self.open = not paused
        self.memberships: dict[PoolKey, P] = {}

    def set_limit(self, max_running: int, paused: bool) -> None:
        """Set the concurrency limit and the paused state."""
        self.max_running, self.paused = max_running, paused
        self._refresh()

    def record_start(self) -> None:
        self.running += 1
        self._on_running_changed()

    def record_finish(self) -> None:
        self.running -= 1
        self._on_running_changed()

    def _on_running_changed(self) -> None:
        if self.open != (not self.max_running or self.running < self.max_running):
            self._refresh()
        for membership in self.memberships.values():
            if membership.fair_queue.size > 1:
                membership.fair_queue.mark_changed(membership)

    def _refresh(self) -> None:
        self.open = not self.paused and (self.max_running == 0 or self.running < self.max_running)
        for membership in self.memberships.values():
            membership.refresh()


class Share:
    """One workflow's share of a pool."""

    __slots__ = ("account", "fair_queue", "lanes", "pool")

    def __init__(self, account: "StepAccount[Share]", pool: Pool) -> None:
        self.account: StepAccount[Share] = account
        self.pool: Pool = pool
        self.fair_queue: FairShareQueue[Share] = pool.shares
        self.lanes: FairShareQueue[Lane] = FairShareQueue()

    def refresh(self) -> None:
        """Join the pool's fair-share queue if any lane has an eligible request, otherwise leave it."""
        if self.lanes.size and self.account.open:
            self.fair_queue.join(self)
        else:
            self.fair_queue.leave(self)


class Lane:
    """One execution's request queue in a pool."""

    __slots__ = ("account", "fair_queue", "pool", "queue", "share")

    def __init__(self, account: "StepAccount[Lane]", share: Share) -> None:
        self.account: StepAccount[Lane] = account
        self.share: Share = share
        self.pool: Pool = share.pool
        self.fair_queue: FairShareQueue[Lane] = share.lanes
        self.queue = RequestQueue()

    def refresh(self) -> None:
        """Join the share's fair-share queue if any request is eligible, otherwise leave it."""
        turns = self.fair_queue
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
        self._on_request_removed()

    def take(self, first: StepRequest) -> None:
        """Remove the first request, which has been admitted."""
        self.queue.take(first)
        self._on_request_removed()

    def _on_request_removed(self) -> None:
        pool = self.pool
        pool.waiting -= 1
        if pool.waiting == 0:
            pool.blocked_s = None
        if self.queue.waiting == 0:
            self.refresh()
