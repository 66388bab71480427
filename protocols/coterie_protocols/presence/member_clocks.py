"""Compares the local system time with that of the other members, so that one wrong clock cannot shift the schedules.

A member's clock is stored as its offset from the local *monotonic* clock. The comparison therefore stays valid between
heartbeats and during a partition, and a jump of the local system time is detected immediately. The transit time of a
message can only make a member's clock seem slower than it is, which delays a schedule but never advances it.

Readings do not survive a restart, so a daemon stores how far its clock was ahead and uses that lead until it has a new
reading. It never stores a lag, which would start runs early if the clock was corrected in the meantime.
"""

from collections.abc import Callable
from math import inf
from statistics import median_low
from typing import Final, NamedTuple

from coterie_protocols.identity import PeerId

SKEW_TOLERANCE_MS: Final = 60_000
"""Clocks that differ by no more than this agree."""
READING_AGE_S_MAX: Final = 86_400.0
"""How long the clock of a member counts after its last heartbeat."""
STEADY_S_MIN: Final = 1.0
"""How long a clock must be seen to be slow. Heartbeats that waited for a suspended daemon all arrive at once."""
UNSET_BEFORE_MS: Final = 1_577_836_800_000
"""A time before 2020 comes from a clock that was never set, such as that of a machine without a real-time clock."""


class _Reading(NamedTuple):
    origin_ms: int
    """The member's system time at local monotonic time zero."""
    received_at: float
    steady_since: float
    """When the first of the readings that agree with this one was received."""


class MemberClocks:
    """The latest reading of each other member's system clock."""

    def __init__(self) -> None:
        self._readings: dict[PeerId, _Reading] = {}
        self._least_ms, self._greatest_ms = inf, -inf
        """Bounds on all origins. While the clocks agree, they avoid a scan of the members."""
        self._stored_lead_ms, self._stored_until = 0, -inf

    def restore_lead(self, lead_ms: int, now: float) -> None:
        """Assume that the local clock is still as far ahead as before the restart."""
        self._stored_lead_ms, self._stored_until = lead_ms, now + READING_AGE_S_MAX

    @property
    def has_stored_lead(self) -> bool:
        """Whether the lead from before the restart was still in use at the last `compute_lead_ms`."""
        return bool(self._stored_lead_ms)

    def record(self, peer: PeerId, time_ms: int, now: float) -> None:
        """Record that a member's system time was `time_ms` at the monotonic time `now`."""
        if time_ms < UNSET_BEFORE_MS:
            self._readings.pop(peer, None)
            return
        origin_ms, last = time_ms - round(1000 * now), self._readings.get(peer)
        since = last.steady_since if last and abs(last.origin_ms - origin_ms) <= SKEW_TOLERANCE_MS else now
        self._readings[peer] = _Reading(origin_ms, now, since)
        self._least_ms, self._greatest_ms = min(self._least_ms, origin_ms), max(self._greatest_ms, origin_ms)

    def find_slow_clocks(self, wall_ms: int, now: float) -> dict[PeerId, int]:
        """Return the members whose clocks are behind the time `wall_ms`, each with the difference."""
        own_ms = wall_ms - round(1000 * now)
        if own_ms - self._least_ms <= SKEW_TOLERANCE_MS:
            return {}
        return {
            peer: own_ms - item.origin_ms
            for peer, item in self._readings.items()
            if own_ms - item.origin_ms > SKEW_TOLERANCE_MS and item.received_at - item.steady_since >= STEADY_S_MIN
        }

    def compute_lead_ms(self, wall_ms: int, now: float, is_trusted: Callable[[PeerId], bool]) -> int:
        """Return how far the local time `wall_ms` is ahead of the median clock: negative if behind, 0 if they agree.

        The median includes the local clock. With an even number of clocks, it is the earlier of the two in the middle.
        """
        if self._stored_lead_ms:
            if now < self._stored_until and not any(map(is_trusted, self._readings)):
                return self._stored_lead_ms
            self._stored_lead_ms = 0
        own_ms = wall_ms - round(1000 * now)
        if max(own_ms - self._least_ms, self._greatest_ms - own_ms) <= SKEW_TOLERANCE_MS:
            return 0
        self._readings = {
            peer: reading for peer, reading in self._readings.items() if now - reading.received_at < READING_AGE_S_MAX
        }
        origins = {peer: reading.origin_ms for peer, reading in self._readings.items()}
        self._least_ms, self._greatest_ms = min(origins.values(), default=inf), max(origins.values(), default=-inf)
        trusted = [origin_ms for peer, origin_ms in origins.items() if is_trusted(peer)]
        lead_ms = own_ms - median_low(trusted if trusted and wall_ms < UNSET_BEFORE_MS else [own_ms, *trusted])
        return lead_ms if abs(lead_ms) > SKEW_TOLERANCE_MS else 0
