"""Token buckets."""

from dataclasses import dataclass
from typing import Final

from coterie_protocols.bounded_cache import BoundedCache

BUCKETS_MAX: Final = 4096
_BURST_S: Final = 2.0


@dataclass(slots=True)
class _Bucket:
    tokens: float
    at: float


class RateLimiter:
    """A token bucket per key, with a rate of `per_s` and a capacity of `burst`."""

    def __init__(self, per_s: float, burst: float | None = None) -> None:
        """`burst` defaults to two seconds' worth of tokens."""
        self._per_s = per_s
        self._burst = per_s * _BURST_S if burst is None else burst
        self._buckets = BoundedCache[str, _Bucket](BUCKETS_MAX)

    def allow(self, key: str, now: float) -> bool:
        """Consume a token for `key`, or return False if none is left. `now` is monotonic time in seconds."""
        bucket = self._refill(key, now)
        if bucket.tokens < 1:
            return False
        bucket.tokens -= 1
        return True

    def deduct(self, key: str, tokens: float, now: float) -> None:
        """Remove up to `tokens` tokens as a penalty."""
        bucket = self._refill(key, now)
        bucket.tokens = max(0.0, bucket.tokens - tokens)

    def borrow(self, key: str, tokens: float, now: float) -> float:
        """Remove `tokens` tokens, even if that leaves a debt. Return how many of them the bucket had."""
        bucket = self._refill(key, now)
        covered = min(tokens, max(0.0, bucket.tokens))
        bucket.tokens -= tokens
        return covered

    def _refill(self, key: str, now: float) -> _Bucket:
        bucket = self._buckets.get(key) or self._buckets.put(key, _Bucket(self._burst, now))
        bucket.tokens = min(self._burst, bucket.tokens + (now - bucket.at) * self._per_s)
        bucket.at = now
        return bucket
