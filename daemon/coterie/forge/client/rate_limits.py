"""Rate limiting for forge APIs: a pure state machine that is fed with responses.

GitHub limits points per hour for each bucket (`core`, `graphql`, `search` ...) and points per minute overall. A client
that keeps sending while rate limited can be banned. Times are seconds on any monotonic clock.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from math import inf
from typing import Final

from coterie.forge.client.write_budget import WriteBudget
from coterie_protocols.backoff import compute_backoff

MINUTE_POINTS_MAX: Final = 800
"""GitHub allows 900 for REST. A write costs 5 points and any other request costs 1."""
WRITE_POINTS: Final = 5
WRITE_INTERVAL_S: Final = 1.0
DEFAULT_WAIT_S: Final = 60.0
"""The wait after a rate limit error that specifies no delay. It doubles with each consecutive error."""
WAIT_S_MAX: Final = 3600.0
RESERVED_FRACTION: Final = 0.2
"""The fraction of each limit that pollers leave unused for a person who uses the same token."""


@dataclass(frozen=True, slots=True)
class Bucket:
    """The remaining quota of one rate limit until `reset_at`."""

    limit: int
    remaining: int
    reset_at: float


@dataclass(slots=True)
class RateLimiter:
    """The rate limits of one token on one host. `reserved_fraction` of each bucket is left for interactive use."""

    reserved_fraction: float = 0.0
    buckets: dict[str, Bucket] = field(default_factory=dict[str, Bucket])
    blocked_until: float = 0.0
    rejections: int = 0
    is_unlimited_by_default: bool = False
    """Whether writes are throttled only after the host has reported a limit. Gitea and Forgejo have no limits."""
    write_budget: WriteBudget = field(default_factory=WriteBudget)
    waits_for_budget: bool = True
    """False if writes are only counted, so that a person's command, such as an undo, never waits for statuses."""
    _spent: deque[tuple[float, int]] = field(default_factory=deque[tuple[float, int]])
    _written_at: float = -inf

    def compute_wait_s(self, bucket: str, now: float, writes: bool = False) -> float:
        """Return the seconds until a request may be sent, or 0 if it may be sent now."""
        ready = max(self.blocked_until, self._get_refill_time(bucket), self._get_minute_reset_time(now))
        if writes and (self.buckets or not self.is_unlimited_by_default):
            ready = max(ready, self._written_at + WRITE_INTERVAL_S)
            ready = max(ready, self.write_budget.find_own_time(now)) if self.waits_for_budget else ready
        return max(0.0, round(ready - now, 3))  # the clock may not be able to advance by less than 1 ms

    def count_writes_left(self, now: float) -> float:
        """Return how many writes may still be sent in this hour. See `WriteBudget.count_spare`."""
        if self.is_unlimited_by_default and not self.buckets:
            return inf
        return self.write_budget.count_spare(now)

    def record_request(self, now: float, writes: bool = False) -> None:
        self._spent.append((now, WRITE_POINTS if writes else 1))
        if writes:
            self._written_at = now
            self.write_budget.record(now)

    def record_response(
        self, bucket: str, status: int, headers: Mapping[str, str], message: str, now: float
    ) -> float | None:
        """Record a response. Return the seconds to wait if it is a rate limit error, otherwise None."""
        self.update_bucket(headers.get("x-ratelimit-resource", bucket), headers, now)
        if not _is_rate_limited(status, headers, message):
            self.rejections = 0 if status < 400 else self.rejections
            return None
        wait = min(self._compute_retry_delay(headers), WAIT_S_MAX)
        self.rejections += 1
        self.blocked_until = max(self.blocked_until, now + wait)
        return wait

    def _compute_retry_delay(self, headers: Mapping[str, str]) -> float:
        if headers.get("retry-after", "").isdigit():
            return float(headers["retry-after"])
        reset_s = _compute_reset_delay(headers)
        if headers.get("x-ratelimit-remaining") == "0" and reset_s is not None:
            return reset_s + 1
        return compute_backoff(min(self.rejections, 10), DEFAULT_WAIT_S)

    def update_bucket(self, name: str, headers: Mapping[str, str], now: float) -> None:
        limit, remaining = headers.get("x-ratelimit-limit", ""), headers.get("x-ratelimit-remaining", "")
        reset_s = _compute_reset_delay(headers)
        if limit.isdigit() and remaining.isdigit() and reset_s is not None:
            self.buckets[name] = Bucket(int(limit), int(remaining), now + min(reset_s, WAIT_S_MAX))

    def _get_refill_time(self, name: str) -> float:
        bucket = self.buckets.get(name)
        return bucket.reset_at if bucket and bucket.remaining <= self.reserved_fraction * bucket.limit else 0.0

    def _get_minute_reset_time(self, now: float) -> float:
        """Return when the per-minute limit allows another request.

        This limit applies only to hosts that report rate limits.
        """
        while self._spent and self._spent[0][0] <= now - 60:
            self._spent.popleft()
        is_full = self.buckets and sum(points for _, points in self._spent) >= MINUTE_POINTS_MAX
        return self._spent[0][0] + 60 if is_full else 0.0


def classify_bucket(path: str) -> str:
    """Return the rate limit bucket that GitHub charges for a request path."""
    if path.startswith("/search/"):
        return "code_search" if path.startswith("/search/code") else "search"
    return "graphql" if path.endswith("/graphql") else "core"


def _is_rate_limited(status: int, headers: Mapping[str, str], message: str) -> bool:
    """Return whether a response is a rate limit error. Any other 403 is a permission error and must not be retried."""
    text = message.lower()
    mentions_limit = "rate limit" in text or "abuse" in text or "retry-after" in headers
    is_error = status == 403 or (status == 200 and bool(text))  # GraphQL reports errors with status 200
    return status == 429 or (is_error and (mentions_limit or headers.get("x-ratelimit-remaining") == "0"))


def _compute_reset_delay(headers: Mapping[str, str]) -> float | None:
    """Return the seconds until the limit resets. Use the server's clock, because the local clock may be wrong."""
    try:
        date = parsedate_to_datetime(headers["date"]).timestamp()
        return max(0.0, int(headers["x-ratelimit-reset"]) - date)
    except (KeyError, ValueError):
        return None
