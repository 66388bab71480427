"""Tests for the read throttle and the handshake size limit."""

import struct

import pytest
from libp2p.io.abc import ReadWriteCloser
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.network.connection.raw_connection import RawConnection

from coterie.node.network.host.gating import Trust
from coterie.node.network.settings import NetworkSettings
from coterie.node.network.transport.throttling import (
    BURST_S,
    FRAME_S,
    HANDSHAKE_BYTES_MAX,
    MULTISTREAM_PREAMBLE,
    SHARED_BURST_S,
    STREAM_S,
    HandshakeLimit,
    LeakyBucket,
    ReadThrottle,
    WrongNetworkKey,
    estimate_frame_cost,
)
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId

MEMBER, NEIGHBOR, OTHER, NON_MEMBER = map(PeerId, ("member", "neighbour", "other neighbour", "stranger"))
TRUST = {MEMBER: Trust.MEMBER, NEIGHBOR: Trust.NEIGHBOR, OTHER: Trust.NEIGHBOR}
SETTINGS = NetworkSettings(
    coterie=Cid("a coterie"), untrusted_cpu_share=0.1, neighbor_cpu_share=0.5, all_neighbors_cpu_share=0.8
)


def make_throttle() -> ReadThrottle:
    """Return a throttle that allows non-members 10% of the CPU in total and each neighbor 50%."""
    return ReadThrottle(SETTINGS, lambda peer: TRUST.get(peer, Trust.UNTRUSTED))


def sum_delays(throttle: ReadThrottle, peer: PeerId, cost_s: float, times: int) -> float:
    """Return the total delay imposed on `times` consecutive reads from `peer`."""
    now = 0.0
    for _ in range(times):
        now += throttle.charge(peer, cost_s, now)
    return now


def test_non_members_share_a_budget_and_each_neighbor_has_its_own() -> None:
    throttle = make_throttle()
    assert throttle.is_exempt(MEMBER)
    assert not throttle.is_exempt(NEIGHBOR)
    assert sum_delays(throttle, NON_MEMBER, 0.01, 100) == pytest.approx((1.0 - SHARED_BURST_S) / 0.1)
    assert throttle.charge(PeerId("another non-member"), 0.01, 0.0) >= 5
    assert sum_delays(throttle, NEIGHBOR, 0.01, 100) == pytest.approx((1.0 - BURST_S) / 0.5)
    assert throttle.charge(OTHER, 0.01, 100.0) == 0


def test_neighbors_have_a_combined_limit() -> None:
    throttle = ReadThrottle(SETTINGS, lambda _: Trust.NEIGHBOR)
    waits = [throttle.charge(PeerId(f"{n}"), 0.01, 0.0) for n in range(200)]
    assert waits[0] == 0
    assert waits[-1] == pytest.approx((2.0 - SHARED_BURST_S) / 0.8)


def test_idle_time_accumulates_at_most_one_burst() -> None:
    budget = LeakyBucket(0.1)
    assert budget.spend(BURST_S, 1e6) == 0
    assert budget.spend(0.01, 1e6) == pytest.approx(0.1)


def test_new_stream_costs_more_than_a_frame() -> None:
    header = "!BBHII"
    assert estimate_frame_cost(struct.pack(header, 0, 1, 1, 5, 0)) == STREAM_S
    assert estimate_frame_cost(struct.pack(header, 0, 0, 0, 5, 100)) == FRAME_S
    assert estimate_frame_cost(b"the data of a frame") == FRAME_S


class FakeStream(ReadWriteCloser):
    """A stream that returns one chunk per read and then EOF."""

    def __init__(self, *chunks: bytes) -> None:
        self.chunks = list(chunks)
        self.reads = 0

    async def read(self, n: int | None = None) -> bytes:
        self.reads += 1
        return self.chunks.pop(0) if self.chunks else b""

    async def write(self, data: bytes) -> None:
        raise AssertionError

    async def close(self) -> None:
        """Do nothing."""

    def get_remote_address(self) -> None:
        """Return None, because the stream has no address."""


async def test_single_byte_reads_are_buffered() -> None:
    stream = FakeStream(MULTISTREAM_PREAMBLE + b"/noise\n")
    raw = RawConnection(stream, initiator=False)
    HandshakeLimit(raw)
    assert (
        b"".join([await raw.read(1) for _ in range(len(MULTISTREAM_PREAMBLE) + 7)])
        == MULTISTREAM_PREAMBLE + b"/noise\n"
    )
    assert stream.reads == 1


async def test_eof_is_read_only_once() -> None:
    stream = FakeStream(MULTISTREAM_PREAMBLE)
    raw = RawConnection(stream, initiator=False)
    HandshakeLimit(raw)
    assert [await raw.read(100) for _ in range(4)] == [MULTISTREAM_PREAMBLE, b"", b"", b""]
    assert stream.reads == 2


async def test_size_limit_applies_only_until_it_is_lifted() -> None:
    raw = RawConnection(
        FakeStream(MULTISTREAM_PREAMBLE, bytes(HANDSHAKE_BYTES_MAX), bytes(HANDSHAKE_BYTES_MAX)), initiator=False
    )
    limit = HandshakeLimit(raw)
    assert await raw.read(100) == MULTISTREAM_PREAMBLE
    assert len(await raw.read()) == HANDSHAKE_BYTES_MAX - len(MULTISTREAM_PREAMBLE)
    with pytest.raises(ConnectionClosedError, match="exceeds the size limit"):
        await raw.read(1)
    limit.lift()
    assert len(await raw.read()) == len(MULTISTREAM_PREAMBLE)
    assert len(await raw.read()) == HANDSHAKE_BYTES_MAX


async def test_unexpected_preamble_raises_wrong_network_key() -> None:
    raw = RawConnection(FakeStream(b"SSH-2.0-OpenSSH"), initiator=False)
    HandshakeLimit(raw)
    with pytest.raises(WrongNetworkKey):
        await raw.read(1)
