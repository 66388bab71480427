"""Reads peers with care: little before their connection stands, and strangers more slowly, as a busy machine would.

A peer pays for what it sends before we look at it. Its own muxer, and in the end its own kernel, make it wait.
The library's readers of lines believe whatever length they are told, and would take half a gigabyte in the seconds of a
handshake. They read byte by byte, and each read takes two turns of the event loop: so `HandshakeLimit` reads ahead.
"""

import struct
from math import inf
from typing import Any, Final, cast

import trio
from libp2p.abc import IRawConnection
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.stream_muxer.yamux import yamux

from coterie.network.host.gating import Trust, TrustOf
from coterie.network.settings import NetworkSettings
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.identity import PeerId

FRAME_S: Final = 0.000_15
"""The cost of one frame of the muxer, or one record of the session under it."""
STREAM_S: Final = 0.002
BYTE_S: Final = 1e-8
BURST_S: Final = 0.1
"""The time that may be spent at once after a pause."""
CROWD_BURST_S: Final = 0.5
"""The same for all neighbours together, since one lookup in the DHT asks some dozens; and for all strangers, since
every newcomer is one until it has said who invited it, and dozens may start at the same moment."""
NEIGHBOURS_MAX: Final = 256

HANDSHAKE_BYTES_MAX: Final = 16 * 1024
"""Some ten times as much as handshake and negotiations take."""
AHEAD_BYTES_MAX: Final = 16 * 1024
"""The number of bytes that may be held before somebody asks for them."""
GREETING: Final = b"\x13/multistream/1.0.0\n"
"""The first bytes of every peer."""


class ProcessorBudget:
    """The time of one processor that peers may use up together (a leaky bucket: ITU-T I.371, "GCRA")."""

    def __init__(self, share: float, burst_s: float = BURST_S) -> None:
        self._share = share
        self._burst_s = burst_s
        self._free_at = -inf

    def spend(self, cost_s: float, now: float) -> float:
        """The seconds to wait before work that costs as many."""
        self._free_at = max(self._free_at, now - self._burst_s / self._share) + cost_s / self._share
        return max(0.0, self._free_at - now)


class Pacing:
    """Makes peers wait. Strangers share one budget; neighbours have one each, and a common one."""

    def __init__(self, settings: NetworkSettings, trust_of: TrustOf) -> None:
        self._trust_of = trust_of
        self._strangers = ProcessorBudget(settings.strangers_share, CROWD_BURST_S)
        self._crowd = ProcessorBudget(settings.neighbours_share, CROWD_BURST_S)
        self._share = settings.neighbour_share
        self._neighbours = BoundedCache[PeerId, ProcessorBudget](NEIGHBOURS_MAX)

    def is_free(self, peer: PeerId) -> bool:
        """Members never wait."""
        return self._trust_of(peer) is Trust.MEMBER

    def wait_s(self, peer: PeerId, cost_s: float, now: float) -> float:
        """The seconds to wait before a peer that is no member is read on."""
        if self._trust_of(peer) is Trust.NEIGHBOUR:
            return max(self._budget_of(peer).spend(cost_s, now), self._crowd.spend(cost_s, now))
        return self._strangers.spend(cost_s, now)

    def _budget_of(self, peer: PeerId) -> ProcessorBudget:
        return self._neighbours.get(peer) or self._neighbours.put(peer, ProcessorBudget(self._share))


def cost_of_frame(header: bytes) -> float:
    """The cost of a frame of yamux, by its first twelve bytes."""
    if len(header) != yamux.HEADER_SIZE:
        return FRAME_S
    flags: int = struct.unpack(yamux.YAMUX_HEADER_FORMAT, header)[2]
    return STREAM_S if flags & yamux.FLAG_SYN else FRAME_S


class WrongNetworkKey(ConnectionClosedError):
    """The other side has another key of a private network than we, or one of the two has none."""


def rest_of_greeting(awaited: bytes, data: bytes, otherwise: str) -> bytes:
    """The part of a greeting that is still to come after `data`. Raises WrongNetworkKey in the words of `otherwise`."""
    if not awaited.startswith(data[: len(awaited)]):
        raise WrongNetworkKey(otherwise)
    return awaited[len(data) :]


class HandshakeLimit:
    """Limits the bytes that a raw connection may bring before its handshake is done."""

    def __init__(self, raw: IRawConnection, awaited: bytes = GREETING) -> None:
        """The other side must begin with `awaited`; in private networks that can be seen further up alone."""
        self._raw = raw
        self._awaited = awaited
        self._left_bytes: float = HANDSHAKE_BYTES_MAX
        self._ahead = b""
        self._ended = False
        cast(Any, raw).read = self._read

    def lift(self) -> None:
        """The connection stands: from now on the muxer says how much may come."""
        self._left_bytes = inf

    async def _read(self, n: int | None = None) -> bytes:
        if not self._left_bytes:
            raise ConnectionClosedError("an endless handshake")
        if not self._ahead and not self._ended:
            self._ahead = await type(self._raw).read(self._raw, max(n or 0, AHEAD_BYTES_MAX))
            if not self._ahead:
                self._ended = True
                await trio.lowlevel.checkpoint()  # who cut the connection has cancelled its reader, too
        most = int(min(len(self._ahead) if n is None else n, self._left_bytes, len(self._ahead)))
        data, self._ahead = self._ahead[:most], self._ahead[most:]
        self._left_bytes -= len(data)
        if self._awaited:
            self._awaited = rest_of_greeting(
                self._awaited, data, "it has a network key (swarm.key) that we lack, or it is no peer at all"
            )
        return data
