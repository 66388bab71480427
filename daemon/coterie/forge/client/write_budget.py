"""GitHub's secondary limit on writes, which the reporter shares with the jobs that use the same credential.

No response header reports this limit, so the writes are counted here. Times are seconds on any monotonic clock.
Source: docs.github.com, "Rate limits for the REST API".
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.bounded_cache import BoundedCache

HOUR_WRITES_MAX: Final = 450
"""GitHub allows 500."""
ASSURED_JOB_WRITES: Final = 40
"""The writes per hour that jobs have on top of HOUR_WRITES_MAX, so that statuses alone cannot make a release fail."""
MINUTE_WRITES_MAX: Final = 80
MINUTE_RESERVED_WRITES: Final = 20
"""How many of a minute's writes jobs leave unused."""
ACCOUNTS_MAX: Final = 256
_MINUTE_S: Final = 60
_HOUR_S: Final = 3600


@dataclass(slots=True)
class WriteBudget:
    """The writes of one account in the last hour."""

    _own: deque[float] = field(default_factory=deque[float])
    _of_jobs: deque[float] = field(default_factory=deque[float])

    def record(self, now: float, *, is_job: bool = False) -> None:
        times = self._of_jobs if is_job else self._own
        times.append(now)
        while times[0] + _HOUR_S <= now:
            times.popleft()

    def count_left(self, now: float) -> int:
        """Return how many writes Coterie itself may send without waiting for the hourly limit."""
        of_jobs = _count_in_hour(self._of_jobs, now)
        return HOUR_WRITES_MAX - _count_in_hour(self._own, now) - max(0, of_jobs - ASSURED_JOB_WRITES)

    def find_own_time(self, now: float) -> float:
        """Return the earliest time from `now` at which Coterie itself may write."""
        return next(time for time in self._iter_candidates(now, MINUTE_WRITES_MAX) if self.count_left(time) > 0)

    def find_job_time(self, now: float, reserved: int) -> float:
        """Return the earliest time from `now` at which a job's write leaves `reserved` of the hour's writes."""
        return next(
            time
            for time in self._iter_candidates(now, MINUTE_WRITES_MAX - MINUTE_RESERVED_WRITES)
            if _count_in_hour(self._of_jobs, time) < ASSURED_JOB_WRITES or self.count_left(time) > reserved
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


def _count_in_hour(times: deque[float], now: float) -> int:
    return sum(time + _HOUR_S > now for time in times)
