"""Admission control for the ready steps of all executions in an engine. No I/O or clock access."""

import math
from collections.abc import Mapping
from operator import itemgetter
from typing import Final

from coterie.engine.admission.limits import Capacity, InsufficientCapacity, KeyLock, StepAccounts, format_amount
from coterie.engine.admission.queues import Pool, StepRequest, Ticket

__all__ = ["RESERVE_AFTER_S", "InsufficientCapacity", "StepAdmission", "StepRequest", "Ticket"]

RESERVE_AFTER_S: Final = 30.0
"""How long a request can be blocked on resources before they are reserved for it."""


class StepAdmission:
    """The scheduler that decides which ready steps may start.

    The limits are `max_running` concurrent steps, the shared `resources`, one running step per key, and the
    per-workflow and per-execution limits from `set_limit`.

    Requests within these limits are ordered as follows:

    1. By the integer part of `priority` (0 to 9), lowest first. Requests with the same priority class and resources
    form a pool. A pool gains one class for each `ageing_s` in which none of its requests has started. This prevents
    starvation without letting a long backlog overtake urgent work.

    2. Within a pool, by the workflow with the fewest running steps, then by the execution with the fewest. Ties go to
    the least recently served, so a three-step execution does not wait behind 100,000 earlier steps.

    3. Within an execution, by `priority * ageing_s + since_s`.

    A pool that is blocked on resources does not delay other pools for the first RESERVE_AFTER_S. After that, the
    resources of its first request are reserved against lower-ranked pools, so that it cannot starve.

    With n waiting requests, a call costs O(log n) per admitted request, plus O(1) per pool (see EXACT_POOLS_MAX) and
    per execution that waits for a key that was just released.
    """

    def __init__(self, max_running: int, resources: Mapping[str, float] | None = None, ageing_s: float = 60.0) -> None:
        if max_running < 1 or not (math.isfinite(ageing_s) and ageing_s > 0):
            raise ValueError(f"max_running and ageing_s must be positive, got {max_running} and {ageing_s}")
        self.max_running = max_running
        self._ageing_s = ageing_s
        self._capacity = Capacity(resources or {})
        self._accounts = StepAccounts(self._capacity.total)
        self._waiting: dict[Ticket, StepRequest] = {}
        self._running: dict[Ticket, StepRequest] = {}
        self._keys: dict[str, KeyLock] = {}
        self._offered = 0
        self._reserved: StepRequest | None = None

    @property
    def running(self) -> int:
        """The number of admitted requests that have not been released."""
        return len(self._running)

    @property
    def waiting(self) -> int:
        """The number of queued requests."""
        return len(self._waiting)

    @property
    def used(self) -> Mapping[str, float]:
        """The amount of each resource held by running steps."""
        return self._capacity.allocated

    # --- queueing and admission ---

    def offer(self, request: StepRequest) -> None:
        """Queue a request.

        Raise InsufficientCapacity if it can never be satisfied, or ValueError if it is already queued or running.
        """
        ticket = request.ticket
        if ticket in self._waiting or ticket in self._running:
            raise ValueError(f"{_describe_request(request)} is already queued or running")
        if request.resources:
            self._capacity.check(request.resources)
        self._offered += 1
        request.number = self._offered
        request.order = request.priority * self._ageing_s + request.since_s
        lane = request.lane = self._accounts.get_lane(
            request.workflow, request.execution, request.priority, request.resources
        )
        lane.account.waiting += 1
        self._waiting[ticket] = request
        if request.key:
            key = self._keys.get(request.key)
            if key is None:
                key = self._keys[request.key] = KeyLock(request.key)
            key.offer(request)
        else:
            lane.push(request)

    def is_waiting(self, ticket: Ticket) -> bool:
        """Return whether the request is queued."""
        return ticket in self._waiting

    def withdraw(self, ticket: Ticket) -> bool:
        """Remove a request from its queue. Return False if it was not queued."""
        request = self._waiting.pop(ticket, None)
        if request is None:
            return False
        request.lane.account.waiting -= 1
        if request.key:
            key = self._keys[request.key]
            key.withdraw(request)
            self._remove_key_if_idle(key)
        else:
            request.lane.withdraw(request)
        return True

    def admit(self, now_s: float) -> list[StepRequest]:
        """Return the requests that may start now, in order. They count as running until released."""
        admitted: list[StepRequest] = []
        running, max_running = self._running, self.max_running
        while len(running) < max_running and (request := self._select_next(now_s)) is not None:
            self._start(request, now_s)
            admitted.append(request)
        return admitted

    def release(self, ticket: Ticket) -> None:
        """Release the resources and key of a finished step. Raise KeyError if it was not admitted."""
        request = self._running.pop(ticket)
        if request.resources:
            self._capacity.release(request.resources)
        request.lane.account.record_finish()
        request.lane.share.account.record_finish()
        if request.key:
            key = self._keys[request.key]
            key.release()
            self._remove_key_if_idle(key)

    # --- per-workflow and per-execution limits ---

    def set_limit(self, name: str, max_parallel: int) -> None:
        """Limit the concurrent steps of the workflow or execution with ID `name`. 0 removes the limit."""
        self._accounts.set_limit(name, max_parallel)

    def pause(self, name: str) -> None:
        """Stop admitting steps of a workflow or execution until `resume`. Running steps are unaffected."""
        self._accounts.set_paused(name, True)

    def resume(self, name: str) -> None:
        """Resume admitting steps of a paused workflow or execution."""
        self._accounts.set_paused(name, False)

    def clear_limits(self, name: str) -> None:
        """Clear the limit and paused state of a finished execution."""
        self._accounts.set_limit(name, 0)
        self._accounts.set_paused(name, False)

    # --- wait reasons ---

    def explain_wait(self, ticket: Ticket) -> str:
        """Return why the request is waiting as of the last `admit`, or "" if it is not queued."""
        request = self._waiting.get(ticket)
        if request is None:
            return ""
        return (
            self._explain_account_wait(request)
            or self._explain_key_wait(request)
            or self._explain_resource_wait(request)
            or self._explain_slot_wait()
        )

    def _explain_account_wait(self, request: StepRequest) -> str:
        for kind, account in (("run", request.lane.account), ("workflow", request.lane.share.account)):
            if account.paused:
                return f"waiting because {kind} {account.name} is paused"
            if not account.open:
                return (
                    f"waiting for the {kind} limit of {account.max_running}: {account.name} has {account.running} "
                    "steps running"
                )
        return ""

    def _explain_key_wait(self, request: StepRequest) -> str:
        key = self._keys.get(request.key)
        if key is None:
            return ""
        if key.holder is not None:
            return f"waiting for key {request.key!r}: held by {_describe_request(key.holder)}"
        first = key.queues[request.execution].candidate
        return (
            ""
            if first is None or first is request
            else f"waiting for key {request.key!r}: {_describe_request(first)} is next"
        )

    def _explain_resource_wait(self, request: StepRequest) -> str:
        requested, ahead, reservation_note = request.resources or {}, request.lane.pool.reserved_for, ""
        name = self._capacity.find_shortage(requested)
        if name is None and ahead is not None and ahead.ticket in self._waiting:
            name = self._capacity.find_shortage(requested, ahead.resources)
            reservation_note = f" but reserved for {_describe_request(ahead)}, which has waited longer"
        if name is None:
            return ""
        free, total = (
            format_amount(name, self._capacity.get_free(name)),
            format_amount(name, self._capacity.total[name]),
        )
        return (
            f"waiting for {name}: requested {format_amount(name, requested[name])} of {total}, {free} is "
            f"free{reservation_note}"
        )

    def _explain_slot_wait(self) -> str:
        if len(self._running) < self.max_running:
            return "waiting in the queue"
        return f"waiting for a free slot: {len(self._running)} of {self.max_running} steps running"

    # --- ordering ---

    def _select_next(self, now_s: float) -> StepRequest | None:
        candidates: list[StepRequest] = []
        for pool in self._accounts.pools.values():
            if pool.shares.size and (first := self._peek_pool(pool)) is not None:
                candidates.append(first)
        self._reserved = None
        if len(candidates) < 2:  # common case: no choice to make and no reservation needed
            return candidates[0] if candidates and self._check_resources(candidates[0], now_s) else None
        self._reserved = self._find_longest_blocked(candidates, now_s)
        ranked = [
            (self._rank(request, now_s), request) for request in candidates if self._check_resources(request, now_s)
        ]
        return min(ranked, key=itemgetter(0))[1] if ranked else None

    def _rank(self, request: StepRequest, now_s: float) -> tuple[int, bool, int, float]:
        share = request.lane.share
        return (
            share.pool.get_effective_class(now_s, self._ageing_s),
            request is not self._reserved,
            share.account.running,
            share.pool.served_s,
        )

    def _find_longest_blocked(self, candidates: list[StepRequest], now_s: float) -> StepRequest | None:
        """Return the request to reserve resources for, if any."""
        blocked = [
            (pool.get_effective_class(now_s, self._ageing_s), pool.blocked_s, request)
            for request in candidates
            if (pool := request.lane.pool).blocked_s is not None and now_s - pool.blocked_s >= RESERVE_AFTER_S
        ]
        return min(blocked, key=itemgetter(0, 1))[2] if blocked else None

    def _check_resources(self, request: StepRequest, now_s: float) -> bool:
        if not request.resources:
            return True
        pool = request.lane.pool
        if self._capacity.find_shortage(request.resources) is not None:
            pool.mark_blocked(now_s, None)
            return False
        reserved = self._reserved
        if (
            reserved is None
            or reserved is request
            or self._capacity.find_shortage(request.resources, reserved.resources) is None
        ):
            return True
        if pool.get_effective_class(now_s, self._ageing_s) < reserved.lane.pool.get_effective_class(
            now_s, self._ageing_s
        ):
            return True  # this pool outranks the reservation
        pool.mark_blocked(now_s, reserved)
        return False

    def _peek_pool(self, pool: Pool) -> StepRequest | None:
        """Return the next request of a pool, parking any whose key is held."""
        while pool.shares.size:
            request = pool.shares.peek().lanes.peek().queue.peek()
            if not request.key or self._keys[request.key].holder is None:
                return request
            self._keys[request.key].park(request)
        return None

    def _start(self, request: StepRequest, now_s: float) -> None:
        del self._waiting[request.ticket]
        self._running[request.ticket] = request
        lane = request.lane
        lane.take(request)
        lane.pool.mark_served(now_s)
        if request.key:
            self._keys[request.key].take(request)
        if request.resources:
            self._capacity.allocate(request.resources)
        lane.account.waiting -= 1
        lane.account.record_start()
        lane.share.account.record_start()

    def _remove_key_if_idle(self, key: KeyLock) -> None:
        if key.idle:
            del self._keys[key.name]


def _describe_request(request: StepRequest) -> str:
    return f"run {request.ticket[0]} step {request.ticket[1]}"
