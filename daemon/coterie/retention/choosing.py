"""Decides which blobs go: the old ones, and where too much room is taken those that are oldest and largest."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from coterie.ports.blobs import KeptBlob

DAY_S: Final = 86_400.0
DAY_MS: Final = 86_400_000
FRESH_MS: Final = 600_000
"""Blobs that were used within this time never go: somebody may be about to name them, or to look at them."""
SET_S: Final = 3600.0
"""Clocks that are only adjusted move less."""
TO_MAKE_ROOM: Final = "to make room"


class Limits(NamedTuple):
    """The bounds of what is kept; None for a bound that there is not."""

    days: float | None
    bytes_max: int | None


class Choice(NamedTuple):
    """Blobs that go, and why, as in "after 30 days"."""

    blobs: Sequence[KeptBlob]
    why: str


@dataclass(slots=True)
class SteadyClock:
    """Notices that the wall clock was set. What is old by such a clock may be new, so nothing goes by age for a day."""

    _lead_s: float | None = None
    _steady_from_s: float = float("-inf")

    def is_steady(self, wall_s: float, monotonic_s: float) -> bool:
        """Tells whether ages can be believed now."""
        lead_s = wall_s - monotonic_s
        if self._lead_s is not None and abs(lead_s - self._lead_s) > SET_S:
            self._steady_from_s = monotonic_s + DAY_S
        self._lead_s = lead_s
        return monotonic_s >= self._steady_from_s


def choose(kept: Iterable[KeptBlob], limits: Limits, now_ms: int) -> Iterator[Choice]:
    """Chooses among blobs that nothing needs."""
    kept = list(kept)
    oldest_ms = float("-inf") if limits.days is None else now_ms - limits.days * DAY_MS
    old = [blob for blob in kept if blob.used_ms < oldest_ms and _is_ripe(blob, now_ms)]
    if old:
        yield Choice(old, f"after {limits.days:g} {'day' if limits.days == 1 else 'days'}")
    if limits.bytes_max is not None:
        gone = set(old)
        rest = [blob for blob in kept if blob not in gone]
        if large := largest(rest, sum(blob.bytes for blob in rest) - limits.bytes_max, now_ms):
            yield Choice(large, TO_MAKE_ROOM)


def largest(kept: Iterable[KeptBlob], bytes_wanted: int, now_ms: int) -> list[KeptBlob]:
    """The fewest blobs that make so much room, or all that may go: size counts as much as age."""
    ripe = [blob for blob in kept if _is_ripe(blob, now_ms)]
    return _until(bytes_wanted, sorted(ripe, key=lambda blob: blob.bytes * (blob.used_ms - now_ms)))


def longest_unused(kept: Iterable[KeptBlob], bytes_max: int, now_ms: int) -> list[KeptBlob]:
    """The blobs beyond `bytes_max` whose last use is longest ago."""
    kept = list(kept)
    ripe = [blob for blob in kept if _is_ripe(blob, now_ms)]
    return _until(sum(blob.bytes for blob in kept) - bytes_max, sorted(ripe, key=lambda blob: blob.used_ms))


def _is_ripe(blob: KeptBlob, now_ms: int) -> bool:
    return blob.used_ms < now_ms - FRESH_MS


def _until(bytes_wanted: int, blobs: Iterable[KeptBlob]) -> list[KeptBlob]:
    """The first blobs, up to the one that makes the room whole."""
    taken: list[KeptBlob] = []
    for blob in blobs:
        if bytes_wanted <= 0:
            break
        taken.append(blob)
        bytes_wanted -= blob.bytes
    return taken
