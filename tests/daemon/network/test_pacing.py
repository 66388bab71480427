"""Others take a limited share of our time, and little before their connection stands."""

import struct

import pytest
from libp2p.io.abc import ReadWriteCloser
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.network.connection.raw_connection import RawConnection

from coterie.network.host.gating import Trust
from coterie.network.settings import NetworkSettings
from coterie.network.transport.throttling import (
    BURST_S,
    FRAME_S,
    HANDSHAKE_BYTES_MAX,
    MULTISTREAM_PREAMBLE,
    SHARED_BURST_S,
    STREAM_S,
    CpuBudget,
    HandshakeLimit,
    ReadThrottle,
    WrongNetworkKey,
    estimate_frame_cost,
)
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId

MEMBER, NEIGHBOUR, OTHER, STRANGER = map(PeerId, ("member", "neighbour", "other neighbour", "stranger"))
TRUST = {MEMBER: Trust.MEMBER, NEIGHBOUR: Trust.NEIGHBOR, OTHER: Trust.NEIGHBOR}
SETTINGS = NetworkSettings(
    coterie=Cid("a coterie"), untrusted_cpu_share=0.1, neighbor_cpu_share=0.5, all_neighbors_cpu_share=0.8
)


def pacing() -> ReadThrottle:
    """Strangers have a tenth, each neighbour half."""
    return ReadThrottle(SETTINGS, lambda peer: TRUST.get(peer, Trust.UNTRUSTED))


def time_taken(pace: ReadThrottle, peer: PeerId, cost_s: float, times: int) -> float:
    """Adds up the waits of a peer that is read so often, one after the other."""
    now = 0.0
    for _ in range(times):
        now += pace.charge(peer, cost_s, now)
    return now


def test_all_strangers_share_one_purse_and_each_neighbour_has_its_own() -> None:
    pace = pacing()
    assert pace.is_exempt(MEMBER)
    assert not pace.is_exempt(NEIGHBOUR)
    assert time_taken(pace, STRANGER, 0.01, 100) == pytest.approx((1.0 - SHARED_BURST_S) / 0.1)
    assert pace.charge(PeerId("another stranger"), 0.01, 0.0) >= 5
    assert time_taken(pace, NEIGHBOUR, 0.01, 100) == pytest.approx((1.0 - BURST_S) / 0.5)
    assert pace.charge(OTHER, 0.01, 100.0) == 0


def test_all_neighbours_together_have_a_limit() -> None:
    pace = ReadThrottle(SETTINGS, lambda _: Trust.NEIGHBOR)
    waits = [pace.charge(PeerId(f"{n}"), 0.01, 0.0) for n in range(200)]
    assert waits[0] == 0
    assert waits[-1] == pytest.approx((2.0 - SHARED_BURST_S) / 0.8)


def test_a_pause_earns_one_burst_and_no_more() -> None:
    budget = CpuBudget(0.1)
    assert budget.spend(BURST_S, 1e6) == 0
    assert budget.spend(0.01, 1e6) == pytest.approx(0.1)


def test_a_new_stream_is_dearer_than_a_frame() -> None:
    header = "!BBHII"
    assert estimate_frame_cost(struct.pack(header, 0, 1, 1, 5, 0)) == STREAM_S
    assert estimate_frame_cost(struct.pack(header, 0, 0, 0, 5, 100)) == FRAME_S
    assert estimate_frame_cost(b"the data of a frame") == FRAME_S


class Told(ReadWriteCloser):
    """Says what it was given, a chunk at each read, and then nothing more."""

    def __init__(self, *chunks: bytes) -> None:
        self.chunks = list(chunks)
        self.reads = 0

    async def read(self, n: int | None = None) -> bytes:
        self.reads += 1
        return self.chunks.pop(0) if self.chunks else b""

    async def write(self, data: bytes) -> None:
        raise AssertionError

    async def close(self) -> None:
        """Closes nothing."""

    def get_remote_address(self) -> None:
        """Nowhere."""


async def test_who_reads_byte_by_byte_costs_one_read_for_all_that_has_come() -> None:
    told = Told(MULTISTREAM_PREAMBLE + b"/noise\n")
    raw = RawConnection(told, initiator=False)
    HandshakeLimit(raw)
    assert (
        b"".join([await raw.read(1) for _ in range(len(MULTISTREAM_PREAMBLE) + 7)])
        == MULTISTREAM_PREAMBLE + b"/noise\n"
    )
    assert told.reads == 1


async def test_the_end_is_seen_once() -> None:
    told = Told(MULTISTREAM_PREAMBLE)
    raw = RawConnection(told, initiator=False)
    HandshakeLimit(raw)
    assert [await raw.read(100) for _ in range(4)] == [MULTISTREAM_PREAMBLE, b"", b"", b""]
    assert told.reads == 2


async def test_no_handshake_is_endless_but_what_follows_it_may_be() -> None:
    raw = RawConnection(
        Told(MULTISTREAM_PREAMBLE, bytes(HANDSHAKE_BYTES_MAX), bytes(HANDSHAKE_BYTES_MAX)), initiator=False
    )
    limit = HandshakeLimit(raw)
    assert await raw.read(100) == MULTISTREAM_PREAMBLE
    assert len(await raw.read()) == HANDSHAKE_BYTES_MAX - len(MULTISTREAM_PREAMBLE)
    with pytest.raises(ConnectionClosedError, match="endless"):
        await raw.read(1)
    limit.lift()
    assert len(await raw.read()) == len(MULTISTREAM_PREAMBLE)
    assert len(await raw.read()) == HANDSHAKE_BYTES_MAX


async def test_who_begins_otherwise_is_of_another_network() -> None:
    raw = RawConnection(Told(b"SSH-2.0-OpenSSH"), initiator=False)
    HandshakeLimit(raw)
    with pytest.raises(WrongNetworkKey):
        await raw.read(1)
