"""Selects the blobs to evict: expired ones, and above the size limit, cached inputs and then the oldest and largest."""

from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol, TypeVar

from coterie.node.ports.blobs import StoredBlob
from coterie_protocols.names import Cid

DAY_S: Final = 86_400.0
DAY_MS: Final = 86_400_000
GRACE_PERIOD_MS: Final = 600_000
"""Blobs used within this period are never evicted, because an event or a reader may be about to refer to them."""
CLOCK_JUMP_S: Final = 3600.0
"""A wall clock change above this threshold is a jump. Routine adjustments are smaller."""
SIZE_LIMIT_REASON: Final = "to free disk space"


class RetentionLimits(NamedTuple):
    """The maximum age and total size of blobs. None means unlimited."""

    days: float | None
    bytes_max: int | None


class Eviction(NamedTuple):
    """Blobs to evict, and the reason as a phrase such as "after 30 days"."""

    blobs: Sequence[StoredBlob]
    reason: str


@dataclass(slots=True)
class ClockJumpDetector:
    """Detects jumps of the wall clock. Ages are unreliable after a jump, so age-based eviction pauses for a day."""

    _offset_s: float | None = None
    _steady_from_s: float = float("-inf")

    def is_steady(self, wall_s: float, monotonic_s: float) -> bool:
        """Record a clock reading, and return whether ages are currently reliable."""
        offset_s = wall_s - monotonic_s
        if self._offset_s is not None and abs(offset_s - self._offset_s) > CLOCK_JUMP_S:
            self._steady_from_s = monotonic_s + DAY_S
        self._offset_s = offset_s
        return monotonic_s >= self._steady_from_s


def plan_evictions(
    candidates: Iterable[StoredBlob], limits: RetentionLimits, now_ms: int, cached: Container[Cid] = ()
) -> Iterator[Eviction]:
    """Yield the evictions that bring the given unreferenced blobs within the limits."""
    candidates = list(candidates)
    cutoff_ms = float("-inf") if limits.days is None else now_ms - limits.days * DAY_MS
    expired = [blob for blob in candidates if blob.used_ms < cutoff_ms and _is_past_grace_period(blob, now_ms)]
    if expired:
        yield Eviction(expired, f"after {limits.days:g} {'day' if limits.days == 1 else 'days'}")
    if limits.bytes_max is not None:
        evicted = set(expired)
        remaining = [blob for blob in candidates if blob not in evicted]
        excess_bytes = sum(blob.bytes for blob in remaining) - limits.bytes_max
        if excess := select_by_size_and_age(remaining, excess_bytes, now_ms, cached):
            yield Eviction(excess, SIZE_LIMIT_REASON)


def select_by_size_and_age(
    candidates: Iterable[StoredBlob], target_bytes: int, now_ms: int, cached: Container[Cid] = ()
) -> list[StoredBlob]:
    """Select blobs in descending order of size times age, the `cached` ones first, until they total `target_bytes`."""
    evictable = [blob for blob in candidates if _is_past_grace_period(blob, now_ms)]
    evictable.sort(key=lambda blob: (blob.cid not in cached, blob.bytes * (blob.used_ms - now_ms)))
    return _take_until_size(target_bytes, evictable)


class Evictable(Protocol):
    @property
    def bytes(self) -> int: ...

    @property
    def used_ms(self) -> int: ...


E = TypeVar("E", bound=Evictable)


def select_least_recently_used(candidates: Iterable[E], bytes_max: int, now_ms: int) -> list[E]:
    """Select the least recently used blobs that must be evicted to bring the total size within `bytes_max`."""
    candidates = list(candidates)
    evictable = [blob for blob in candidates if _is_past_grace_period(blob, now_ms)]
    return _take_until_size(
        sum(blob.bytes for blob in candidates) - bytes_max, sorted(evictable, key=lambda blob: blob.used_ms)
    )


def _is_past_grace_period(blob: Evictable, now_ms: int) -> bool:
    return blob.used_ms < now_ms - GRACE_PERIOD_MS


def _take_until_size(target_bytes: int, blobs: Iterable[E]) -> list[E]:
    """Return the shortest prefix of `blobs` that totals at least `target_bytes`, or all of them."""
    selected: list[E] = []
    for blob in blobs:
        if target_bytes <= 0:
            break
        selected.append(blob)
        target_bytes -= blob.bytes
    return selected
