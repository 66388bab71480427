"""Decides when the next request may go to an API: a pure machine, fed with the answers.

GitHub counts points an hour for each bucket (`core`, `graphql`, `search` ...), and points a minute for all. Whoever
goes on while refused can be banned. Times are seconds of any clock that never goes back.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from typing import Final

from coterie_protocols.backoff import compute_backoff

MINUTE_POINTS_MAX: Final = 800
"""GitHub allows 900 for REST. A request that writes takes 5 points, another 1."""
WRITE_POINTS: Final = 5
BETWEEN_WRITES_S: Final = 1.0
HOUR_WRITES_MAX: Final = 450
"""GitHub allows 500."""
UNSAID_WAIT_S: Final = 60.0
"""After a refusal that does not say how long; each further one doubles it."""
WAIT_S_MAX: Final = 3600.0
FLOOR: Final = 0.2
"""The share of each limit that those who ask again and again leave for the person with the same token."""


@dataclass(frozen=True, slots=True)
class Bucket:
    """The rest of one limit until `reset_at`."""

    limit: int
    remaining: int
    reset_at: float


@dataclass(slots=True)
class RequestLimits:
    """The limits of one token on one host. `floor` is the share of each bucket that is left for the person."""

    floor: float = 0.0
    buckets: dict[str, Bucket] = field(default_factory=dict[str, Bucket])
    refused_until: float = 0.0
    refusals: int = 0
    _spent: deque[tuple[float, int]] = field(default_factory=deque[tuple[float, int]])
    _writes: deque[float] = field(default_factory=deque[float])

    def wait_s(self, bucket: str, now: float, writes: bool = False) -> float:
        """The seconds before a request may go; 0 if it may go now."""
        ready = max(self.refused_until, self._refilled_at(bucket), self._minute_over_at(now))
        if writes and self._writes:
            ready = max(ready, self._writes[-1] + BETWEEN_WRITES_S)
            ready = max(ready, self._writes[0] + 3600) if len(self._writes) >= HOUR_WRITES_MAX else ready
        return max(0.0, round(ready - now, 3))  # a clock may be unable to move by less

    def sent(self, now: float, writes: bool = False) -> None:
        """Notes a request that goes out."""
        self._spent.append((now, WRITE_POINTS if writes else 1))
        if writes:
            self._writes.append(now)
        while self._writes and self._writes[0] <= now - 3600:
            self._writes.popleft()

    def heard(self, bucket: str, status: int, headers: Mapping[str, str], said: str, now: float) -> float | None:
        """Notes an answer. Returns the seconds to wait if it refuses because of a limit, None for any other."""
        self._note_bucket(headers.get("x-ratelimit-resource", bucket), headers, now)
        if not _is_limit(status, headers, said):
            self.refusals = 0 if status < 400 else self.refusals
            return None
        wait = min(self._wait_after(headers), WAIT_S_MAX)
        self.refusals += 1
        self.refused_until = max(self.refused_until, now + wait)
        return wait

    def _wait_after(self, headers: Mapping[str, str]) -> float:
        if headers.get("retry-after", "").isdigit():
            return float(headers["retry-after"])
        left = _seconds_to_reset(headers)
        if headers.get("x-ratelimit-remaining") == "0" and left is not None:
            return left + 1
        return compute_backoff(min(self.refusals, 10), UNSAID_WAIT_S)

    def _note_bucket(self, name: str, headers: Mapping[str, str], now: float) -> None:
        limit, remaining = headers.get("x-ratelimit-limit", ""), headers.get("x-ratelimit-remaining", "")
        left = _seconds_to_reset(headers)
        if limit.isdigit() and remaining.isdigit() and left is not None:
            self.buckets[name] = Bucket(int(limit), int(remaining), now + left)

    def _refilled_at(self, name: str) -> float:
        bucket = self.buckets.get(name)
        return bucket.reset_at if bucket and bucket.remaining <= self.floor * bucket.limit else 0.0

    def _minute_over_at(self, now: float) -> float:
        """Hosts that name no limits have none."""
        while self._spent and self._spent[0][0] <= now - 60:
            self._spent.popleft()
        is_full = self.buckets and sum(points for _, points in self._spent) >= MINUTE_POINTS_MAX
        return self._spent[0][0] + 60 if is_full else 0.0


def bucket_of(path: str) -> str:
    """The bucket that GitHub takes a request from."""
    if path.startswith("/search/"):
        return "code_search" if path.startswith("/search/code") else "search"
    return "graphql" if path.endswith("/graphql") else "core"


def _is_limit(status: int, headers: Mapping[str, str], said: str) -> bool:
    """A 403 without any of these signs is a missing right, and repeating it does not help."""
    text = said.lower()
    told = "rate limit" in text or "abuse" in text or "retry-after" in headers
    refuses = status == 403 or (status == 200 and bool(text))  # GraphQL refuses with 200
    return status == 429 or (refuses and (told or headers.get("x-ratelimit-remaining") == "0"))


def _seconds_to_reset(headers: Mapping[str, str]) -> float | None:
    """The seconds until the limit is lifted, by the server's own clock, since ours may be wrong."""
    try:
        date = parsedate_to_datetime(headers["date"]).timestamp()
        return max(0.0, int(headers["x-ratelimit-reset"]) - date)
    except (KeyError, ValueError):
        return None
