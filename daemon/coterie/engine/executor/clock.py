"""A per-execution clock that is not affected by changes to the system time.

The system time can jump: users adjust it, and machines without a real-time clock synchronize after boot. Such a jump
must not time out a step or extend a wait.
"""

import time
from typing import Final

MS: Final = 1000

_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""The Linux monotonic clock that keeps counting while the machine is suspended."""


def monotonic_ms() -> int:
    """Return monotonic time in milliseconds, from an arbitrary origin."""
    return time.clock_gettime_ns(_CLOCK) // 1_000_000


class ExecutionClock:
    """A clock that adds the elapsed monotonic time to the Unix time at which the execution started or resumed.

    An execution's timestamps therefore stay consistent when the system time changes. `latest_ms` is the latest
    timestamp in its journal. If the system time is earlier than `latest_ms` after a restart, the clock continues from
    `latest_ms`.
    """

    __slots__ = ("_zero_ms",)

    def __init__(self, now_ms: int, latest_ms: int) -> None:
        self._zero_ms = max(now_ms, latest_ms) - monotonic_ms()

    def now_ms(self) -> int:
        """Return the current time in Unix milliseconds."""
        return self._zero_ms + monotonic_ms()

    def to_monotonic_s(self, at_ms: int) -> float:
        """Convert a timestamp of this clock to monotonic seconds, which are comparable across executions."""
        return (at_ms - self._zero_ms) / MS

    def from_monotonic_s(self, monotonic_s: float) -> int:
        """Convert monotonic seconds to a timestamp of this clock."""
        return round(monotonic_s * MS) + self._zero_ms


def find_latest_ms(*times_ms: int | None) -> int:
    """Return the latest of the timestamps that are not None, or 0 if there are none."""
    return max((at_ms for at_ms in times_ms if at_ms is not None), default=0)
