"""Admission limits: per-workflow and per-execution concurrency, engine resources, and keys.

Steps that share a key run one at a time.
"""

import math
from collections.abc import Mapping
from typing import Final

from coterie.engine.admission.queues import (
    Lane,
    Pool,
    PoolKey,
    RequestQueue,
    Share,
    StepAccount,
    StepRequest,
    get_priority_class,
)
from coterie_protocols.errors import UserError

EXACT_POOLS_MAX: Final = 32
"""The maximum number of pools for exact resource amounts. Beyond this, requests of similar size share a pool."""

IDLE_MAX: Final = 64
"""How far the number of cached idle executions may exceed the number of active ones.

Idle executions are cached because most of them submit another step immediately.
"""

ROUNDING_TOLERANCE: Final = 1e-9
"""The tolerance for floating-point error in sums of amounts, as a fraction of the resource's total."""

_BYTE_RESOURCES: Final = frozenset({"memory", "disk"})


class StepAccounts:
    """The registry of pools, accounts and configured limits. `total` is the capacity of each resource."""

    def __init__(self, total: Mapping[str, float]) -> None:
        self.pools: dict[PoolKey, Pool] = {}
        self._total = total
        self._workflows: dict[str, StepAccount[Share]] = {}
        self._executions: dict[str, StepAccount[Lane]] = {}
        self._limits: dict[str, int] = {}
        self._paused: set[str] = set()
        self._sweep_at = IDLE_MAX

    def get_lane(self, workflow: str, execution: str, priority: float, requested: Mapping[str, float] | None) -> Lane:
        """Return the execution's lane for this priority and these resources, creating the lane if necessary."""
        class_ = get_priority_class(priority)
        key = (class_, self._get_size_key(class_, requested) if requested else ())
        account = self._executions.get(execution)
        if account is None:
            if len(self._executions) >= self._sweep_at:
                self._sweep()
            account = self._executions[execution] = StepAccount(execution, *self._get_limit(execution))
        lane = account.memberships.get(key)
        if lane is None:
            lane = account.memberships[key] = Lane(account, self._get_share(workflow, key))
        return lane

    def set_limit(self, name: str, max_parallel: int) -> None:
        """Set the concurrency limit of the workflow or execution with ID `name`. 0 means unlimited."""
        if max_parallel > 0:
            self._limits[name] = max_parallel
        else:
            self._limits.pop(name, None)
        self._apply(name)

    def set_paused(self, name: str, paused: bool) -> None:
        """Pause or resume the workflow or execution with ID `name`."""
        (self._paused.add if paused else self._paused.discard)(name)
        self._apply(name)

    def _get_limit(self, name: str) -> tuple[int, bool]:
        return self._limits.get(name, 0), name in self._paused

    def _apply(self, name: str) -> None:
        for account in (self._executions.get(name), self._workflows.get(name)):
            if account is not None:
                account.set_limit(*self._get_limit(name))

    def _get_share(self, workflow: str, key: PoolKey) -> Share:
        pool = self.pools.get(key)
        if pool is None:
            pool = self.pools[key] = Pool(key[0])
        account = self._workflows.get(workflow)
        if account is None:
            account = self._workflows[workflow] = StepAccount(workflow, *self._get_limit(workflow))
        share = account.memberships.get(key)
        if share is None:
            share = account.memberships[key] = Share(account, pool)
        return share

    def _get_size_key(self, class_: int, requested: Mapping[str, float]) -> tuple[tuple[str, float], ...]:
        size = tuple(sorted((name, amount) for name, amount in requested.items() if amount))
        if (class_, size) in self.pools or len(self.pools) < EXACT_POOLS_MAX:
            return size
        # Bucket by power-of-two fraction of the total. The offset keeps buckets distinct from real amounts.
        return tuple((name, math.frexp(amount / self._total[name])[1] - 2000.0) for name, amount in size)

    def _sweep(self) -> None:
        """Drop accounts and pools that have no running or waiting requests."""
        self._executions = {
            name: account for name, account in self._executions.items() if account.running or account.waiting
        }
        lanes = [lane for account in self._executions.values() for lane in account.memberships.values()]
        workflows = {lane.share.account.name for lane in lanes}
        pools = {id(lane.share.pool) for lane in lanes}
        self._workflows = {name: account for name, account in self._workflows.items() if name in workflows}
        self.pools = {key: pool for key, pool in self.pools.items() if id(pool) in pools}
        for account in self._workflows.values():
            account.memberships = {key: share for key, share in account.memberships.items() if key in self.pools}
        self._sweep_at = 2 * len(self._executions) + IDLE_MAX


class InsufficientCapacity(UserError):
    """A step requests more of a resource than the engine has, so it can never start."""

    code = "never-fits"


class Capacity:
    """The total and allocated amount of each resource."""

    __slots__ = ("_holder_counts", "allocated", "total")

    def __init__(self, total: Mapping[str, float]) -> None:
        for name, amount in total.items():
            if not (math.isfinite(amount) and amount >= 0):
                raise UserError(f"invalid engine capacity for {name}: {amount!r}", "use a finite, non-negative number")
        self.total = dict(total)
        self.allocated = dict.fromkeys(total, 0.0)
        self._holder_counts = dict.fromkeys(total, 0)

    def check(self, requested: Mapping[str, float]) -> None:
        """Raise InsufficientCapacity if the request can never be satisfied, or UserError if an amount is invalid."""
        for name, amount in requested.items():
            if not (math.isfinite(amount) and amount >= 0):
                raise UserError(f"invalid resource request for {name}: {amount!r}", "use a finite, non-negative number")
            total = self.total.get(name)
            if total is None and amount > 0:
                available = ", ".join(sorted(self.total)) or "none"
                raise InsufficientCapacity(
                    f"a step requests {name}, which this engine does not have",
                    f"available resources: {available}; see EngineSettings(resources=...) or the daemon's "
                    "engine_resources setting",
                )
            if total is not None and amount > total:
                raise InsufficientCapacity(
                    f"a step requests {format_amount(name, amount)} of {name}, but this engine has only "
                    f"{format_amount(name, total)}",
                    "request less, or increase the engine's resources",
                )

    def get_free(self, name: str) -> float:
        return self.total.get(name, 0.0) - self.allocated.get(name, 0.0)

    def find_shortage(self, requested: Mapping[str, float], reserved: Mapping[str, float] | None = None) -> str | None:
        """Return the first resource that cannot cover `requested` on top of `reserved`, or None."""
        for name, amount in requested.items():
            if amount == 0.0:
                continue
            reserved_amount = 0.0 if reserved is None else reserved.get(name, 0.0)
            if amount + reserved_amount > self.get_free(name) + ROUNDING_TOLERANCE * self.total[name]:
                return name
        return None

    def allocate(self, requested: Mapping[str, float]) -> None:
        """Allocate resources to a starting step."""
        for name, amount in requested.items():
            if amount:
                self.allocated[name] += amount
                self._holder_counts[name] += 1

    def release(self, requested: Mapping[str, float]) -> None:
        """Release the resources of a finished step."""
        for name, amount in requested.items():
            if amount:
                self._holder_counts[name] -= 1
                # Reset to exactly zero so that rounding errors do not accumulate.
                self.allocated[name] = self.allocated[name] - amount if self._holder_counts[name] else 0.0


def format_amount(name: str, amount: float) -> str:
    """Format an amount for display, using GiB or MiB for memory and disk."""
    if name not in _BYTE_RESOURCES:
        return f"{amount:.6g}"
    return f"{amount / 2**30:.4g} GiB" if amount >= 2**30 else f"{amount / 2**20:.4g} MiB"


class KeyQueue:
    """One execution's requests for one key. Only `candidate` competes for admission."""

    __slots__ = ("candidate", "queue")

    def __init__(self) -> None:
        self.candidate: StepRequest | None = None
        self.queue = RequestQueue()


class KeyLock:
    """A mutual exclusion key, with its holder and the executions waiting for it.

    While the key is free, each waiting execution has one candidate in its lane, so normal fair sharing decides who gets
    the key. Parked requests are not examined again until the key is released.
    """

    __slots__ = ("holder", "name", "queues")

    def __init__(self, name: str) -> None:
        self.name = name
        self.holder: StepRequest | None = None
        self.queues: dict[str, KeyQueue] = {}

    @property
    def idle(self) -> bool:
        """Whether the key has no holder and no waiters."""
        return self.holder is None and not self.queues

    def offer(self, request: StepRequest) -> None:
        """Queue a request for the key."""
        queue = self.queues.get(request.execution)
        if queue is None:
            queue = self.queues[request.execution] = KeyQueue()
        candidate = queue.candidate
        if candidate is not None and request.order < candidate.order:
            self._park(queue, candidate)
        queue.queue.push(request)
        self._promote_candidate(queue)

    def withdraw(self, request: StepRequest) -> None:
        """Remove a waiting request."""
        queue = self.queues[request.execution]
        if queue.candidate is request:
            queue.candidate = None
            request.lane.withdraw(request)
        else:
            queue.queue.withdraw(request)
        self._promote_candidate(queue)
        self._remove_queue_if_empty(request.execution, queue)

    def park(self, request: StepRequest) -> None:
        """Move a candidate out of its lane because another request holds the key."""
        self._park(self.queues[request.execution], request)

    def take(self, request: StepRequest) -> None:
        """Grant the key to a candidate that has been admitted."""
        queue = self.queues[request.execution] = self.queues.pop(request.execution)  # move this execution to the back
        queue.candidate = None
        self.holder = request
        self._remove_queue_if_empty(request.execution, queue)

    def release(self) -> None:
        """Release the key. Takes O(executions waiting for it)."""
        self.holder = None
        for queue in self.queues.values():
            self._promote_candidate(queue)

    def _park(self, queue: KeyQueue, candidate: StepRequest) -> None:
        queue.candidate = None
        candidate.lane.withdraw(candidate)
        queue.queue.push(candidate)

    def _promote_candidate(self, queue: KeyQueue) -> None:
        if self.holder is None and queue.candidate is None and queue.queue.waiting:
            queue.candidate = queue.queue.peek()
            queue.queue.take(queue.candidate)
            queue.candidate.lane.push(queue.candidate)

    def _remove_queue_if_empty(self, execution: str, queue: KeyQueue) -> None:
        if queue.candidate is None and queue.queue.waiting == 0:
            del self.queues[execution]
