"""Estimates how fast each member can send to this machine, to choose sources and to predict transfer times."""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import trio

from coterie.node.ports.network import Network
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import BlobRequest, encode_request

LOCAL_RTT_S_MAX: Final = 0.01
LOCAL_BYTES_PER_S: Final = 64 * 1024**2
"""The assumed speed of a local network."""
BYTES_PER_ROUND_TRIP: Final = 64 * 1024
"""Determines the assumed speed of other links: 13 Mbit/s at 40 ms."""
UNKNOWN_RTT_S: Final = 0.05
MEASUREMENT_AGE_S_MAX: Final = 3600.0
MEASUREMENTS_MAX: Final = 256
NEARER_FACTOR: Final = 2.0
"""Smaller differences between two speeds may be noise."""
NEARER_PEERS_MAX: Final = 3
"""The number of nearby members that are asked for a blob before its distant source."""
NEGLIGIBLE_TRANSFER_S: Final = 0.5
"""A shorter download is faster than waiting for another machine."""


class _Measurement(NamedTuple):
    bytes_per_s: float
    measured_at: float
    assumed_bytes_per_s: float
    """The speed that the round-trip time suggested. If that changes much, a machine has moved to another network."""


class LinkSpeeds:
    """The speed of recent downloads from each member or, without any, a guess from the round-trip time."""

    def __init__(self, get_rtt_s: Callable[[PeerId], float | None]) -> None:
        self._get_rtt_s = get_rtt_s
        self._measurements = BoundedCache[PeerId, _Measurement](MEASUREMENTS_MAX)

    def record(self, peer: PeerId, bytes_per_s: float) -> None:
        """Record the speed of part of a download."""
        average = (bytes_per_s + (self._get_measured(peer) or bytes_per_s)) / 2
        self._measurements.put(peer, _Measurement(average, trio.current_time(), self._assume(peer)))

    def estimate(self, peer: PeerId) -> float:
        """Return the expected speed in bytes per second."""
        return self._get_measured(peer) or self._assume(peer)

    def estimate_best(self, peer: PeerId) -> float:
        """Return the speed that a peer may have. A slow measurement may come from congestion that has ended."""
        return max(self.estimate(peer), self._assume(peer))

    def find_nearer(self, peers: Iterable[PeerId], than: PeerId) -> list[PeerId]:
        """Return the peers that are much faster than `than`, or as fast with much less latency, fastest first.

        A download from a nearby member with a busy CPU understates the speed of its link.
        """

        def is_nearer(peer: PeerId) -> bool:
            factor = 1.0 if self._assume(peer) >= NEARER_FACTOR * self._assume(than) else NEARER_FACTOR
            return self.estimate(peer) >= factor * self.estimate(than)

        return sorted(filter(is_nearer, peers), key=self.estimate, reverse=True)

    def is_local(self, peer: PeerId) -> bool:
        """Return whether a peer is about as fast as a local network."""
        return NEARER_FACTOR * self.estimate(peer) >= LOCAL_BYTES_PER_S

    def has_local_latency(self, peer: PeerId) -> bool:
        return self._assume(peer) == LOCAL_BYTES_PER_S

    def _assume(self, peer: PeerId) -> float:
        rtt_s = self._get_rtt_s(peer) or UNKNOWN_RTT_S
        return LOCAL_BYTES_PER_S if rtt_s <= LOCAL_RTT_S_MAX else BYTES_PER_ROUND_TRIP / rtt_s

    def _get_measured(self, peer: PeerId) -> float | None:
        entry = self._measurements.get(peer)
        if entry is None or trio.current_time() - entry.measured_at > MEASUREMENT_AGE_S_MAX:
            return None
        is_same_path = 1 / NEARER_FACTOR < self._assume(peer) / entry.assumed_bytes_per_s < NEARER_FACTOR
        return entry.bytes_per_s if is_same_path else None


async def time_probe(network: Network, peer: PeerId, cid: Cid, length: int, offset: int = 1) -> float:
    """Return the seconds that `peer` takes to send `length` bytes of a blob. Raise Unreachable on failure.

    At offset 0, the peer would first verify the blob.
    """
    request, started_at = BlobRequest(cid, offset, length), trio.current_time()
    async with network.fetch(peer, encode_request(request)) as chunks:
        async for chunk in chunks:
            if (length := length - len(chunk)) < 0:  # an old peer ignores the length
                break
    return trio.current_time() - started_at
