"""Tests for the relay server's per-direction byte limits, reservations and circuit limits."""

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from coterie.node.network.addresses import Multiaddr
from coterie.node.network.relaying.server import RelayLimits, RelaySlots, splice_streams
from coterie.node.network.transport.connection import Circuit, CircuitLimit
from coterie_protocols.identity import PeerId

LIMIT = CircuitLimit(120.0, 100_000)

LIMITS = RelayLimits(reservations_max=2, reservation_s=60.0, circuits_max=3, circuits_per_peer_max=2)
A, B, C, D = map(PeerId, "ABCD")


class FakeStream:
    """A stream that returns the given chunks and then blocks."""

    def __init__(self, *chunks: bytes) -> None:
        self.chunks = list(chunks)
        self.bytes_written = 0
        connection = SimpleNamespace(coterie_transport=self)
        self.muxed_stream = SimpleNamespace(send_window=1_000_000, closed=False, conn=connection)

    async def read(self, _: int) -> bytes:
        await trio.lowlevel.checkpoint()
        if not self.chunks:
            await trio.sleep_forever()
        return self.chunks.pop(0)

    async def write(self, data: bytes | memoryview) -> None:
        await trio.lowlevel.checkpoint()
        self.bytes_written += len(data)

    async def write_some(self, _: object, data: memoryview) -> int:
        await self.write(data)
        return len(data)


@pytest.mark.parametrize(("pieces", "passed", "ends_s"), [(9, 90_000, 120.0), (12, 100_000, 0.0)])
async def test_byte_limit_applies_per_direction(
    pieces: int, passed: int, ends_s: float, autojump_clock: MockClock
) -> None:
    source, target = FakeStream(*[bytes(10_000)] * pieces), FakeStream(*[bytes(10_000)] * 9)
    started_at = trio.current_time()
    await splice_streams(cast(Any, source), cast(Any, target), LIMIT)
    assert (target.bytes_written, source.bytes_written) == (passed, 90_000)
    assert trio.current_time() - started_at == pytest.approx(ends_s, abs=1.0)


async def test_circuit_renewal_depends_on_bytes_in_one_direction(autojump_clock: MockClock) -> None:
    stream = FakeStream(bytes(30_000), bytes(30_000))
    circuit = Circuit(cast(Any, stream), PeerId("relay"), LIMIT, Multiaddr("/ip4/192.0.2.1/tcp/1"))
    await circuit.write(bytes(30_000))
    await circuit.read(30_000)
    assert not circuit.needs_renewal
    await circuit.read(30_000)
    assert circuit.needs_renewal
    assert str(circuit).startswith("90000 bytes")


def test_reservations_are_limited_and_expire() -> None:
    slots = RelaySlots(LIMITS)
    assert slots.reserve(A, 0.0)
    assert slots.reserve(B, 0.0)
    assert not slots.reserve(C, 30.0)
    assert slots.reserve(A, 30.0)  # Renewal.
    assert slots.reserve(C, 61.0)  # Takes the expired slot of B.
    assert slots.get_reserved(61.0) == {A, C}
    slots.cancel_reservation(A)
    assert slots.get_reserved(61.0) == {C}


def test_circuit_requires_a_reservation() -> None:
    slots = RelaySlots(LIMITS)
    assert slots.open(B, A, 0.0) == "no reservation"
    slots.reserve(A, 0.0)
    assert slots.open(B, A, 59.0) is None
    assert slots.open(B, A, 60.0) == "no reservation"


def test_circuits_count_at_both_ends_and_are_released() -> None:
    slots = RelaySlots(LIMITS)
    slots.reserve(A, 0.0)
    slots.reserve(B, 0.0)
    assert [slots.open(source, A, 0.0) for source in (C, D, B)] == [None, None, "too many"]
    assert slots.open(C, B, 0.0) is None
    assert slots.open(D, B, 0.0) == "too many"  # Would exceed the total of three.
    slots.close(C, A)
    assert slots.count_circuits() == 2
    assert slots.open(D, B, 0.0) is None


def test_non_members_cannot_use_all_circuits() -> None:
    slots = RelaySlots(LIMITS)
    slots.reserve(A, 0.0)
    assert slots.open(B, A, 0.0, is_non_member=True) is None
    assert slots.open(C, A, 0.0, is_non_member=True) == "too many"
    assert slots.open(D, A, 0.0) is None
