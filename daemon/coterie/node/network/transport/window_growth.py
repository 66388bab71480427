"""Enlarges the receive window of a stream for as long as the window, and not the link, limits its throughput.

A sender can have one window in flight per round trip. A larger window than that only fills queues, in which heartbeats
wait too. Growth therefore depends on the shortest round-trip time, which those queues do not inflate. Senders simply
use the credit that they are given, so this works with members of every release.
"""

from collections.abc import Container
from dataclasses import dataclass
from math import inf
from typing import Final

BASE_WINDOW_BYTES: Final = 1024 * 1024
"""The window that py-libp2p's own tuning may reach on any stream. Its default limit is 16 MiB."""
WINDOW_BYTES_MAX: Final = 8 * 1024 * 1024
EXTRA_BYTES_MAX: Final = 16 * 1024 * 1024
"""The limit on the growth of all streams of a connection together."""
ROUND_TRIPS_MAX: Final = 2
"""A window doubles if all of it is read within this many round trips."""


@dataclass(slots=True)
class _Epoch:
    started_at: float
    read_bytes: int = 0
    extra_bytes: int = 0


class WindowGrowth:
    """The windows of one connection beyond `BASE_WINDOW_BYTES`. Times are monotonic seconds."""

    def __init__(self, open_streams: Container[int]) -> None:
        self._open_streams = open_streams
        self._epochs: dict[int, _Epoch] = {}
        self._rtt_s = inf
        self.extra_bytes = 0
        """The total growth, including that of streams that have closed since the last `grow`."""

    def record_rtt(self, rtt_s: float) -> None:
        """Record a round-trip time, or ignore 0, which stands for none."""
        self._rtt_s = min(self._rtt_s, rtt_s or inf)

    def grow(self, stream: int, window_bytes: int, read_bytes: int, now: float) -> int:
        """Record that `read_bytes` were read from a stream, and return by how much its window grows."""
        if window_bytes < BASE_WINDOW_BYTES or self._rtt_s == inf:
            return 0
        self._epochs = {key: epoch for key, epoch in self._epochs.items() if key in self._open_streams}
        self.extra_bytes = sum(epoch.extra_bytes for epoch in self._epochs.values())
        if (epoch := self._epochs.get(stream)) is None:
            self._epochs[stream] = _Epoch(now)
            return 0
        epoch.read_bytes += read_bytes
        if epoch.read_bytes < window_bytes:
            return 0
        is_limiting = now - epoch.started_at < ROUND_TRIPS_MAX * self._rtt_s
        allowed_bytes = min(window_bytes, WINDOW_BYTES_MAX - window_bytes, EXTRA_BYTES_MAX - self.extra_bytes)
        growth_bytes = allowed_bytes if is_limiting else 0
        self._epochs[stream] = _Epoch(now, 0, epoch.extra_bytes + growth_bytes)
        self.extra_bytes += growth_bytes
        return growth_bytes
