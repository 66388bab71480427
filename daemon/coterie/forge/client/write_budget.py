"""GitHub's secondary limit on writes, which the reporter shares with the jobs that use the same credential.

No response header reports this limit, so the writes are counted here. Times are seconds on any monotonic clock.
Source: docs.github.com, "Rate limits for the REST API".
"""

from collections import deque
from collections.abc import AsyncGenerator, Hashable, Iterator
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

import trio

from coterie_protocols.bounded_cache import BoundedCache

HOUR_WRITES_MAX: Final = 450
"""GitHub allows 500."""
ASSURED_JOB_WRITES: Final = 40
"""The writes per hour that jobs have on top of HOUR_WRITES_MAX, so that statuses alone cannot make a release fail."""
REQUIRED_WRITES: Final = 260
"""How many of an hour's writes are kept for required checks, once a branch rule is known to require any.

The reserve is fixed, because a write is not returned for an hour, and nothing announces the start of a busy one.
"""
MARGIN_WRITES: Final = 25
"""How many writes each priority leaves for the next higher one."""
RESERVED_WRITES: Final = 100
"""How many of an hour's writes are kept from jobs, comments and optional statuses."""
QUIET_WRITES_MAX: Final = 50
"""Up to this many writes in an hour, all statuses are sent without a look at the branch rules."""
SHARE_RATIO: Final = 8
"""A repository may use this many times what it leaves. Busy repositories converge to equal shares."""
MINUTE_WRITES_MAX: Final = 80
MINUTE_RESERVED_WRITES: Final = 20
"""How many of a minute's writes jobs leave unused."""
ACCOUNTS_MAX: Final = 256
_MINUTE_S: Final = 60
_HOUR_S: Final = 3600


class Priority(IntEnum):
    """The importance of a status. Only an optional one is ever omitted; the others wait for the budget."""

    REQUIRED = 0
    POSSIBLY_REQUIRED = 1
    """The branch rules cannot be read."""
    OWED = 2
    """A summary, or the replacement of a status that the forge shows."""
    OPTIONAL = 3


@dataclass(slots=True)
class WriteBudget:
    """The writes of one account in the last hour."""

    has_required_checks: bool = False
    _own: deque[float] = field(default_factory=deque[float])
    _of_jobs: deque[float] = field(default_factory=deque[float])
    _statuses: deque[tuple[float, str, Priority]] = field(default_factory=deque[tuple[float, str, Priority]])
    _promises: dict[Hashable, tuple[float, str]] = field(default_factory=dict[Hashable, tuple[float, str]])
    """The time and repository of each pending status. Its result is counted in advance, for up to an hour."""
    _turn: trio.Lock = field(default_factory=trio.Lock)
    _lower_turn: trio.Lock = field(default_factory=trio.Lock)

    def record(self, now: float, *, is_job: bool = False) -> None:
        times = self._of_jobs if is_job else self._own
        times.append(now)
        while times[0] + _HOUR_S <= now:
            times.popleft()

    def record_status(self, now: float, repository: str, key: Hashable, priority: Priority, is_pending: bool) -> None:
        """Attribute a write to a repository, in addition to `record`. `key` identifies the status."""
        self._statuses.append((now, repository, priority))
        while self._statuses[0][0] + _HOUR_S <= now:
            self._statuses.popleft()
        self._promises = {other: item for other, item in self._promises.items() if item[0] + _HOUR_S > now}
        self._promises.pop(key, None)
        if is_pending:
            self._promises[key] = now, repository

    @asynccontextmanager
    async def take_turn(self, priority: Priority) -> AsyncGenerator[None]:
        """Wait for the earlier writes of statuses. Those of required checks wait for at most one other at a time."""
        async with nullcontext() if priority is Priority.REQUIRED else self._lower_turn, self._turn:
            yield

    def is_quiet(self, now: float, writes: int) -> bool:
        """Return whether this many more statuses leave the account far below its limit."""
        return HOUR_WRITES_MAX - self.count_left(now) + len(self._list_promises(now)) + writes <= QUIET_WRITES_MAX

    def count_allowed(self, now: float, repository: str, priority: Priority) -> int:
        """Return how many statuses of a priority a repository may write now. The number may be negative."""
        left, unreserved = self.count_left(now), self._count_unreserved(now)
        own = [kind for time, name, kind in self._statuses if name == repository and time + _HOUR_S > now]
        used, unrequired = len(own), len(own) - own.count(Priority.REQUIRED)
        if priority is Priority.REQUIRED:
            return _share(left, sum(kind < Priority.OWED for kind in own))
        if priority is Priority.POSSIBLY_REQUIRED:  # a repository that writes little may use the reserve
            return max(_share(unreserved, used), _share(left, used, 1 / SHARE_RATIO))
        if priority is Priority.OWED:
            return min(_share(unreserved, unrequired), _share(left - MARGIN_WRITES, used))
        promises = self._list_promises(now)
        unrequired += promises.count(repository)
        return min(
            self.count_allowed(now, repository, Priority.OWED),
            _share(unreserved - len(promises) - MARGIN_WRITES, unrequired),
            _share(left - len(promises) - RESERVED_WRITES, unrequired, 1),
        )

    def count_spare(self, now: float) -> int:
        """Like `count_left`, but at most RESERVED_WRITES once only the reserve for statuses is left."""
        left = self.count_left(now)
        return left if self._count_unreserved(now) > MARGIN_WRITES else min(left, RESERVED_WRITES)

    def _count_unreserved(self, now: float) -> int:
        required = sum(kind is Priority.REQUIRED and time + _HOUR_S > now for time, _, kind in self._statuses)
        return self.count_left(now) - (max(0, REQUIRED_WRITES - required) if self.has_required_checks else 0)

    def _list_promises(self, now: float) -> list[str]:
        return [repository for time, repository in self._promises.values() if time + _HOUR_S > now]

    def count_left(self, now: float) -> int:
        """Return how many writes Coterie itself may send without waiting for the hourly limit."""
        of_jobs = _count_in_hour(self._of_jobs, now)
        return HOUR_WRITES_MAX - _count_in_hour(self._own, now) - max(0, of_jobs - ASSURED_JOB_WRITES)

    def find_own_time(self, now: float) -> float:
        """Return the earliest time from `now` at which Coterie itself may write."""
        return next(time for time in self._iter_candidates(now, MINUTE_WRITES_MAX) if self.count_left(time) > 0)

    def find_job_time(self, now: float) -> float:
        """Return the earliest time from `now` at which a job's write leaves the reserve for statuses."""
        return next(
            time
            for time in self._iter_candidates(now, MINUTE_WRITES_MAX - MINUTE_RESERVED_WRITES)
            if _count_in_hour(self._of_jobs, time) < ASSURED_JOB_WRITES or self.count_spare(time) > RESERVED_WRITES
        )

    def _iter_candidates(self, now: float, minute_max: int) -> Iterator[float]:
        """Yield the first time at which the minute has room, and each later one at which a write leaves the hour."""
        times = sorted((*self._own, *self._of_jobs))
        start = max(now, times[-minute_max] + _MINUTE_S) if len(times) >= minute_max else now
        yield start
        yield from (time + _HOUR_S for time in times if time + _HOUR_S > start)


@dataclass(slots=True)
class WriteBudgets:
    """The budget of each account with which this machine writes."""

    _budgets: BoundedCache[tuple[str, str], WriteBudget] = field(default_factory=lambda: BoundedCache(ACCOUNTS_MAX))

    def get_for_token(self, host: str, digest: str) -> WriteBudget:
        return self._get(host, digest)

    def get_for_app(self, host: str, repository: str) -> WriteBudget:
        """Return the budget of the App's installation. GitHub limits that, however often its token is renewed."""
        return self._get(host, f"app {repository.partition('/')[0].lower()}")

    def _get(self, host: str, account: str) -> WriteBudget:
        return self._budgets.get((host, account)) or self._budgets.put((host, account), WriteBudget())


def _share(free: int, used: int, ratio: float = SHARE_RATIO) -> int:
    """Return how many of the `free` writes a repository may take, to use at most `ratio` times what remains."""
    return int((ratio * free - used) // (ratio + 1))


def _count_in_hour(times: deque[float], now: float) -> int:
    return sum(time + _HOUR_S > now for time in times)
