"""Tests for the muxer over a stream of another connection, as used by relayed connections."""

from collections.abc import AsyncGenerator
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING, Any, Final, cast

import pytest
import trio
import trio.testing
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.peer.id import ID
from libp2p.stream_muxer.yamux import yamux

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import SETTINGS, Libp2pNode, open_libp2p_node
from contracts.network_contract import DEADLINE_S, poll_until
from contracts.relay_helpers import connect_to
from coterie.node.network.addresses import Multiaddr
from coterie.node.network.host.gating import REQUIRED_TRUST, Trust
from coterie.node.network.messaging.frames import FRAMES_PROTOCOL
from coterie.node.network.messaging.framing import StreamBroken, encode_frame, open_stream, write
from coterie.node.network.transport import muxer
from coterie.node.network.transport.connection import get_transport
from coterie.node.network.transport.muxer import YamuxConnection
from coterie_protocols.stimuli import PeerConnected

if TYPE_CHECKING:
    from libp2p.abc import INetStream
    from libp2p.io.abc import ReadWriteCloser

pytestmark = pytest.mark.libp2p

INNER: Final = "/test/inner/1"


@dataclass(frozen=True)
class NestedConnections:
    """Two connections from `visitor` to `node`, both seen from the visitor. `inner` runs over a stream of `outer`."""

    node: Libp2pNode
    visitor: HostilePeer
    outer: SwarmConn
    inner: SwarmConn


@pytest.fixture
async def nested(monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[NestedConnections]:
    """Yield a connection nested in another connection."""
    monkeypatch.setitem(cast("dict[str, Trust]", REQUIRED_TRUST), INNER, Trust.UNTRUSTED)
    settings = replace(SETTINGS, watchdog_interval_s=0.3, ping_timeout_s=0.3)
    async with open_libp2p_node(1, settings) as node, open_hostile_peer(2) as visitor:
        swarm: Any = cast(Any, node.libp2p.components).swarm

        async def upgrade(stream: "INetStream") -> None:
            muxed = await swarm.upgrade_inbound_raw_conn(_wrap_raw(stream, initiator=False), Multiaddr("/p2p-circuit"))
            await muxed.event_closed.wait()

        cast(Any, node.libp2p.components).host.set_stream_handler(INNER, upgrade)
        with trio.fail_after(DEADLINE_S):
            outer = await visitor.dial(node)
            stream = await open_stream(outer, INNER, DEADLINE_S)
            node_id = ID.from_base58(node.peer)
            inner = await visitor.swarm.upgrade_outbound_raw_conn(_wrap_raw(stream, initiator=True), node_id)
        await poll_until(lambda: node.libp2p.counters().connections == 2)
        yield NestedConnections(node, visitor, outer, inner)


def _wrap_raw(stream: "INetStream", *, initiator: bool) -> RawConnection:
    return RawConnection(cast("ReadWriteCloser", stream), initiator)


async def test_frames_are_delivered_over_a_nested_connection(nested: NestedConnections) -> None:
    stream = await open_stream(nested.inner, FRAMES_PROTOCOL, DEADLINE_S)
    await stream.write(encode_frame(bytes(100_000)))
    await nested.node.wait_until(lambda: nested.node.get_frames() == [bytes(100_000)])


async def test_ping_succeeds_and_updates_the_receive_time(nested: NestedConnections) -> None:
    transport = get_transport(nested.inner.muxed_conn)
    before = transport.last_received_at
    assert await transport.ping(DEADLINE_S)
    assert transport.last_received_at > before


async def test_concurrent_pings_all_succeed(nested: NestedConnections) -> None:
    transport = get_transport(nested.inner.muxed_conn)

    async def ping() -> None:
        assert await transport.ping(DEADLINE_S)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ping)
        nursery.start_soon(ping)


@pytest.mark.slow
async def test_rtt_is_right_if_the_response_arrives_before_the_write_returns(monkeypatch: pytest.MonkeyPatch) -> None:
    write_frame = YamuxConnection._write_frame

    async def return_late(transport: Any, data: bytes) -> None:
        await write_frame(transport, data)
        if data[1:4] == bytes((yamux.TYPE_PING, 0, yamux.FLAG_SYN)):
            await transport._muxed._ping_event.wait()

    monkeypatch.setattr(YamuxConnection, "_write_frame", return_late)
    started_at = trio.current_time()
    async with open_libp2p_node(1) as node, open_libp2p_node(2) as other:
        await connect_to(node, other)
        await poll_until(lambda: node.libp2p.report().connections.paths[0].rtt_s)
        assert node.libp2p.report().connections.paths[0].rtt_s < trio.current_time() - started_at


async def test_recheck_measures_the_round_trip_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(muxer, "RTT_DELAY_S", inf)
    settings = replace(SETTINGS, probe_timeout_s=DEADLINE_S, watchdog_interval_s=DEADLINE_S)
    async with open_libp2p_node(1, settings) as node, open_libp2p_node(2) as other:
        await connect_to(node, other)
        times_s = [node.libp2p.report().connections.paths[0].rtt_s]
        for _ in range(2):
            await node.libp2p.recheck()
            times_s.append(node.libp2p.report().connections.paths[0].rtt_s)
        assert times_s[0] is None
        assert len(set(times_s)) == 3


async def test_aborting_the_inner_connection_keeps_the_outer_one(nested: NestedConnections) -> None:
    get_transport(nested.inner.muxed_conn).abort()
    with trio.fail_after(DEADLINE_S):
        await nested.inner.event_closed.wait()
    await poll_until(lambda: nested.node.libp2p.counters().connections == 1)
    assert not nested.outer.is_closed
    assert nested.node.get_stimuli(PeerConnected) == [PeerConnected(nested.visitor.peer)]
    stream = await open_stream(nested.outer, FRAMES_PROTOCOL, DEADLINE_S)
    await stream.write(encode_frame(b"still here"))
    await nested.node.wait_until(lambda: nested.node.get_frames() == [b"still here"])


@pytest.mark.slow
async def test_unresponsive_inner_connection_is_detected(nested: NestedConnections) -> None:
    async with cast(Any, nested.inner.muxed_conn)._write_lock:  # Blocks all writes.
        await poll_until(lambda: nested.node.libp2p.counters().dropped.get("silent peer") == 1)
    assert nested.node.libp2p.connected() == {nested.visitor.peer}


async def test_inner_connection_closes_with_the_outer_one(nested: NestedConnections) -> None:
    get_transport(nested.outer.muxed_conn).abort()
    await poll_until(lambda: nested.node.libp2p.counters().connections == 0)
    with trio.fail_after(DEADLINE_S):
        await nested.inner.event_closed.wait()


async def test_abort_does_not_wait_for_a_blocked_write(nested: NestedConnections) -> None:
    stream = await open_stream(nested.inner, FRAMES_PROTOCOL, DEADLINE_S)
    async with trio.open_nursery() as nursery, cast(Any, nested.outer.muxed_conn)._write_lock:
        nursery.start_soon(_expect_write_failure, stream)
        await trio.testing.wait_all_tasks_blocked(0.05)
        with trio.fail_after(2.0):
            get_transport(nested.inner.muxed_conn).abort()
            await nested.inner.event_closed.wait()


async def _expect_write_failure(stream: "INetStream") -> None:
    with pytest.raises(StreamBroken):
        await write(stream, bytes(100_000), DEADLINE_S)
