"""Connections over whatever carries them: here one that goes through a stream of another, as a relay's do."""

from collections.abc import AsyncGenerator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final, cast

import pytest
import trio
import trio.testing
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.peer.id import ID

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import SETTINGS, Libp2pNode, open_libp2p_node
from contracts.network_contract import DEADLINE_S, poll_until
from coterie.network.addresses import Multiaddr
from coterie.network.host.gating import REQUIRED_TRUST, Trust
from coterie.network.messaging.frames import FRAMES_PROTOCOL
from coterie.network.messaging.framing import StreamBroken, encode_frame, open_stream, write
from coterie.network.transport.connection import get_transport
from coterie_protocols.stimuli import PeerConnected

if TYPE_CHECKING:
    from libp2p.abc import INetStream
    from libp2p.io.abc import ReadWriteCloser

pytestmark = pytest.mark.libp2p

INNER: Final = "/test/inner/1"


@dataclass(frozen=True)
class Nested:
    """A station with two connections to a visitor, `inner` through a stream of `outer`; both are the visitor's ends."""

    station: Libp2pNode
    visitor: HostilePeer
    outer: SwarmConn
    inner: SwarmConn


@pytest.fixture
async def nested(monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[Nested]:
    """Makes a connection within another one."""
    monkeypatch.setitem(cast("dict[str, Trust]", REQUIRED_TRUST), INNER, Trust.UNTRUSTED)
    settings = replace(SETTINGS, watchdog_interval_s=0.3, ping_timeout_s=0.3)
    async with open_libp2p_node(1, settings) as station, open_hostile_peer(2) as visitor:
        swarm: Any = cast(Any, station.libp2p.components).swarm

        async def upgrade(stream: "INetStream") -> None:
            muxed = await swarm.upgrade_inbound_raw_conn(_raw(stream, initiator=False), Multiaddr("/p2p-circuit"))
            await muxed.event_closed.wait()

        cast(Any, station.libp2p.components).host.set_stream_handler(INNER, upgrade)
        with trio.fail_after(DEADLINE_S):
            outer = await visitor.dial(station)
            stream = await open_stream(outer, INNER, DEADLINE_S)
            there = ID.from_base58(station.peer)
            inner = await visitor.swarm.upgrade_outbound_raw_conn(_raw(stream, initiator=True), there)
        await poll_until(lambda: station.libp2p.counters().connections == 2)
        yield Nested(station, visitor, outer, inner)


def _raw(stream: "INetStream", *, initiator: bool) -> RawConnection:
    return RawConnection(cast("ReadWriteCloser", stream), initiator)


async def test_frames_go_over_a_stream_of_another_connection(nested: Nested) -> None:
    stream = await open_stream(nested.inner, FRAMES_PROTOCOL, DEADLINE_S)
    await stream.write(encode_frame(bytes(100_000)))
    await nested.station.wait_until(lambda: nested.station.get_frames() == [bytes(100_000)])


async def test_a_ping_is_answered_and_noted(nested: Nested) -> None:
    carrier = get_transport(nested.inner.muxed_conn)
    before = carrier.last_received_at
    assert await carrier.ping(DEADLINE_S)
    assert carrier.last_received_at > before


async def test_cutting_it_leaves_the_other_connection_alone(nested: Nested) -> None:
    get_transport(nested.inner.muxed_conn).abort()
    with trio.fail_after(DEADLINE_S):
        await nested.inner.event_closed.wait()
    await poll_until(lambda: nested.station.libp2p.counters().connections == 1)
    assert not nested.outer.is_closed
    assert nested.station.get_stimuli(PeerConnected) == [PeerConnected(nested.visitor.peer)]
    stream = await open_stream(nested.outer, FRAMES_PROTOCOL, DEADLINE_S)
    await stream.write(encode_frame(b"still here"))
    await nested.station.wait_until(lambda: nested.station.get_frames() == [b"still here"])


async def test_who_is_frozen_within_it_is_noticed(nested: Nested) -> None:
    async with cast(Any, nested.inner.muxed_conn)._write_lock:  # no byte leaves it any more
        await poll_until(lambda: nested.station.libp2p.counters().dropped.get("silent peer") == 1)
    assert nested.station.libp2p.connected() == {nested.visitor.peer}


async def test_it_ends_with_what_carries_it(nested: Nested) -> None:
    get_transport(nested.outer.muxed_conn).abort()
    await poll_until(lambda: nested.station.libp2p.counters().connections == 0)
    with trio.fail_after(DEADLINE_S):
        await nested.inner.event_closed.wait()


async def test_a_cut_does_not_wait_for_a_write_that_nobody_takes(nested: Nested) -> None:
    stream = await open_stream(nested.inner, FRAMES_PROTOCOL, DEADLINE_S)
    async with trio.open_nursery() as nursery, cast(Any, nested.outer.muxed_conn)._write_lock:
        nursery.start_soon(_write_in_vain, stream)
        await trio.testing.wait_all_tasks_blocked(0.05)
        with trio.fail_after(2.0):
            get_transport(nested.inner.muxed_conn).abort()
            await nested.inner.event_closed.wait()


async def _write_in_vain(stream: "INetStream") -> None:
    with pytest.raises(StreamBroken):
        await write(stream, bytes(100_000), DEADLINE_S)
