"""Read limits: a byte limit during the handshake, and CPU-based throttling of non-members.

A peer is charged for its data before that data is processed, and backpressure makes it wait. py-libp2p's line readers
trust any length prefix and would accept half a gigabyte during a handshake. They also read byte by byte, at two event
loop iterations per read, so `HandshakeLimit` reads ahead.
"""

import struct
from math import inf
from typing import Final

import trio
from libp2p.abc import IRawConnection
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.stream_muxer.yamux import yamux

from coterie.node.network.host.gating import Trust, TrustLookup
from coterie.node.network.settings import NetworkSettings
from coterie.system.patches import patch
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.identity import PeerId

FRAME_S: Final = 0.000_15
"""The CPU cost of one muxer frame or one Noise record."""
STREAM_S: Final = 0.002
BYTE_S: Final = 1e-8
BURST_S: Final = 0.1
"""The CPU time that may be spent in one burst."""
SHARED_BURST_S: Final = 0.5
"""The burst allowance of the shared budgets.

A DHT lookup queries dozens of neighbors, and dozens of joining peers may start at once, each untrusted until it has
presented its invitation.
"""
NEIGHBORS_MAX: Final = 256

HANDSHAKE_BYTES_MAX: Final = 16 * 1024
"""The byte limit during the handshake: about ten times what the handshake and negotiations need."""
READ_AHEAD_BYTES: Final = 16 * 1024
MULTISTREAM_PREAMBLE: Final = b"\x13/multistream/1.0.0\n"
"""The first bytes that every peer sends."""


class LeakyBucket:
    """A budget of `rate` per second (GCRA, ITU-T I.371). The unit is a second of CPU time, or a byte."""

    def __init__(self, rate: float, burst: float = BURST_S) -> None:
        self._rate = rate
        self._burst = burst
        self._free_at = -inf

    def spend(self, cost: float, now: float) -> float:
        """Charge `cost` and return the number of seconds to wait before doing the work."""
        self._free_at = max(self._free_at, now - self._burst / self._rate) + cost / self._rate
        return max(0.0, self._free_at - now)


class ReadThrottle:
    """Throttles non-members. Untrusted peers share one budget; neighbors have individual budgets and a shared one."""

    def __init__(self, settings: NetworkSettings, get_trust: TrustLookup) -> None:
        self._get_trust = get_trust
        self._untrusted_budget = LeakyBucket(settings.untrusted_cpu_share, SHARED_BURST_S)
        self._shared_neighbor_budget = LeakyBucket(settings.all_neighbors_cpu_share, SHARED_BURST_S)
        self._share = settings.neighbor_cpu_share
        self._neighbor_budgets = BoundedCache[PeerId, LeakyBucket](NEIGHBORS_MAX)

    def is_exempt(self, peer: PeerId) -> bool:
        """Return whether `peer` is a member. Members are never throttled."""
        return self._get_trust(peer) is Trust.MEMBER

    def charge(self, peer: PeerId, cost_s: float, now: float) -> float:
        """Charge a non-member for `cost_s` and return the number of seconds to wait before reading more."""
        if self._get_trust(peer) is Trust.NEIGHBOR:
            return max(self._get_budget(peer).spend(cost_s, now), self._shared_neighbor_budget.spend(cost_s, now))
        return self._untrusted_budget.spend(cost_s, now)

    def _get_budget(self, peer: PeerId) -> LeakyBucket:
        return self._neighbor_budgets.get(peer) or self._neighbor_budgets.put(peer, LeakyBucket(self._share))


def estimate_frame_cost(header: bytes) -> float:
    """Return the CPU cost of a yamux frame, based on its 12-byte header."""
    if len(header) != yamux.HEADER_SIZE:
        return FRAME_S
    flags: int = struct.unpack(yamux.YAMUX_HEADER_FORMAT, header)[2]
    return STREAM_S if flags & yamux.FLAG_SYN else FRAME_S


class WrongNetworkKey(ConnectionClosedError):
    """The peers have different private network keys, or only one of them has a key."""


def match_preamble(expected: bytes, data: bytes, error_message: str) -> bytes:
    """Match `data` against `expected` and return the remainder. Raise WrongNetworkKey(error_message) on a mismatch."""
    if not expected.startswith(data[: len(expected)]):
        raise WrongNetworkKey(error_message)
    return expected[len(data) :]


class HandshakeLimit:
    """Limits the bytes read from a raw connection until its handshake is complete."""

    def __init__(self, raw: IRawConnection, expected: bytes = MULTISTREAM_PREAMBLE) -> None:
        """Require the peer to send `expected` first.

        In a private network, `PrivateConnection` does this check instead, after decryption.
        """
        self._raw = raw
        self._expected = expected
        self._remaining_bytes: float = HANDSHAKE_BYTES_MAX
        self._buffer = b""
        self._at_eof = False
        patch(raw, read=self._read)

    def lift(self) -> None:
        """Remove the limit once the connection is established and the muxer's flow control applies."""
        self._remaining_bytes = inf

    async def _read(self, n: int | None = None) -> bytes:
        if not self._remaining_bytes:
            raise ConnectionClosedError("the handshake exceeds the size limit")
        if not self._buffer and not self._at_eof:
            size = max(n or 0, READ_AHEAD_BYTES)
            self._buffer = await type(self._raw).read(self._raw, int(min(size, self._remaining_bytes)))
            if not self._buffer:
                self._at_eof = True
                await trio.lowlevel.checkpoint()  # Aborting the connection also cancels its reader.
        count = int(min(len(self._buffer) if n is None else n, self._remaining_bytes, len(self._buffer)))
        data, self._buffer = self._buffer[:count], self._buffer[count:]
        self._remaining_bytes -= len(data)
        if self._expected:
            self._expected = match_preamble(
                self._expected, data, "the remote host requires a network key (swarm.key) or is not a libp2p peer"
            )
        return data
