"""Selects the blobs to evict: expired blobs first, then the oldest and largest while the size limit is exceeded."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from coterie.ports.blobs import KeptBlob

DAY_S: Final = 86_400.0
DAY_MS: Final = 86_400_000
FRESH_MS: Final = 600_000
"""Blobs used within this period are never evicted, because an event or a reader may be about to refer to them."""
SET_S: Final = 3600.0
"""A wall clock change above this threshold is a jump. Routine adjustments are smaller."""
TO_MAKE_ROOM: Final = "to free disk space"


class Limits(NamedTuple):
    """The maximum age and total size of blobs. None means unlimited."""

    days: float | None
    bytes_max: int | None


class Choice(NamedTuple):
    """Blobs to evict, and the reason as a phrase such as "after 30 days"."""

    blobs: Sequence[KeptBlob]
    why: str


@dataclass(slots=True)
class SteadyClock:
    """Detects jumps of the wall clock. Ages are unreliable after a jump, so age-based eviction pauses for a day."""

    _lead_s: float | None = None
    _steady_from_s: float = float("-inf")

    def is_steady(self, wall_s: float, monotonic_s: float) -> bool:
        """Record a clock reading, and return whether ages are currently reliable."""
        offset_s = wall_s - monotonic_s
        if self._lead_s is not None and abs(offset_s - self._lead_s) > SET_S:
            self._steady_from_s = monotonic_s + DAY_S
        self._lead_s = offset_s
        return monotonic_s >= self._steady_from_s


def choose(candidates: Iterable[KeptBlob], limits: Limits, now_ms: int) -> Iterator[Choice]:
    """Yield the evictions that bring the given unreferenced blobs within the limits."""
    candidates = list(candidates)
    cutoff_ms = float("-inf") if limits.days is None else now_ms - limits.days * DAY_MS
    expired = [blob for blob in candidates if blob.used_ms < cutoff_ms and _is_ripe(blob, now_ms)]
    if expired:
        yield Choice(expired, f"after {limits.days:g} {'day' if limits.days == 1 else 'days'}")
    if limits.bytes_max is not None:
        evicted = set(expired)
        remaining = [blob for blob in candidates if blob not in evicted]
        if excess := largest(remaining, sum(blob.bytes for blob in remaining) - limits.bytes_max, now_ms):
            yield Choice(excess, TO_MAKE_ROOM)


def largest(candidates: Iterable[KeptBlob], target_bytes: int, now_ms: int) -> list[KeptBlob]:
    """Select blobs in descending order of size times age, until they total `target_bytes` or none are left."""
    evictable = [blob for blob in candidates if _is_ripe(blob, now_ms)]
    return _until(target_bytes, sorted(evictable, key=lambda blob: blob.bytes * (blob.used_ms - now_ms)))


def longest_unused(candidates: Iterable[KeptBlob], bytes_max: int, now_ms: int) -> list[KeptBlob]:
    """Select the least recently used blobs that must be evicted to bring the total size within `bytes_max`."""
    candidates = list(candidates)
    evictable = [blob for blob in candidates if _is_ripe(blob, now_ms)]
    return _until(sum(blob.bytes for blob in candidates) - bytes_max, sorted(evictable, key=lambda blob: blob.used_ms))


def _is_ripe(blob: KeptBlob, now_ms: int) -> bool:
    return blob.used_ms < now_ms - FRESH_MS


def _until(target_bytes: int, blobs: Iterable[KeptBlob]) -> list[KeptBlob]:
    """Return the shortest prefix of `blobs` that totals at least `target_bytes`, or all of them."""
    selected: list[KeptBlob] = []
    for blob in blobs:
        if target_bytes <= 0:
            break
        selected.append(blob)
        target_bytes -= blob.bytes
    return selected
