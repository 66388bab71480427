"""Tests that a faulty or malicious peer loses its own connection without affecting other peers."""

import os
import struct
from collections.abc import AsyncGenerator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, cast

import pytest
import trio
from libp2p.io.exceptions import IOException
from libp2p.network.connection.exceptions import RawConnError
from libp2p.peer.id import ID
from libp2p.pubsub.pb import rpc_pb2
from libp2p.stream_muxer.yamux import yamux
from libp2p.utils import encode_varint_prefixed

from contracts.hostile_peer import HostilePeer, open_hostile_peer, write_raw_frames
from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import DEADLINE_S, fetch_all, poll_until
from coterie.node.network.addresses import Multiaddr
from coterie.node.network.discovery.membership_handshake import HANDSHAKE_PROTOCOL
from coterie.node.network.messaging.fetches import FETCH_PROTOCOL
from coterie.node.network.messaging.frames import FRAMES_PROTOCOL
from coterie.node.network.messaging.framing import encode_frame
from coterie.node.network.messaging.gossip import derive_topic
from coterie.node.network.reachability.autonat import AUTONAT_PROTOCOL
from coterie.node.network.relaying.circuits import HOP_PROTOCOL, STOP_PROTOCOL
from coterie.node.network.relaying.dcutr import DCUTR_PROTOCOL
from coterie.node.network.transport.connection import get_transport
from coterie.node.network.transport.muxer import YamuxConnection
from coterie_protocols.stimuli import GossipReceived, PeerConnected, PeerDisconnected

if TYPE_CHECKING:
    from libp2p.abc import INetStream

pytestmark = pytest.mark.libp2p

MESHSUB = "/meshsub/1.1.0"
PROTOCOLS = (
    *("", FRAMES_PROTOCOL, FETCH_PROTOCOL, MESHSUB, "/ipfs/id/1.0.0", "/ipfs/ping/1.0.0"),
    *(HANDSHAKE_PROTOCOL, HOP_PROTOCOL, STOP_PROTOCOL, DCUTR_PROTOCOL, AUTONAT_PROTOCOL),
)


@dataclass(frozen=True)
class Harness:
    """A victim, a well-behaved peer and a hostile peer. The hostile peer is a member, so it may use every protocol."""

    victim: Libp2pNode
    friend: Libp2pNode
    hostile: HostilePeer

    async def assert_still_works(self) -> None:
        """Check that frames, gossip and fetches still work between the victim and the well-behaved peer."""
        mark = os.urandom(8)
        assert self.friend.network.post(self.victim.peer, mark)
        await self.victim.wait_until(lambda: mark in self.victim.get_frames())
        assert self.victim.network.post(self.friend.peer, mark)
        await self.friend.wait_until(lambda: mark in self.friend.get_frames())
        self.friend.network.broadcast(mark)
        await self.victim.wait_until(lambda: GossipReceived(self.friend.peer, mark) in self.victim.stimuli)
        assert await fetch_all(self.friend.network, self.victim.peer, mark) == mark
        assert len(self.friend.get_stimuli(PeerConnected)) == 1


async def echo(request: bytes) -> AsyncGenerator[bytes]:
    """Respond with the request."""
    yield request


@pytest.fixture
async def harness() -> AsyncGenerator[Harness]:
    """Yield a harness with all three peers connected."""
    async with open_libp2p_node(1) as victim, open_libp2p_node(2) as friend, open_hostile_peer(3) as hostile:
        victim.responder = echo
        await connect(victim, friend)
        await hostile.dial(victim)
        await victim.wait_until(lambda: PeerConnected(hostile.peer) in victim.stimuli)
        yield Harness(victim, friend, hostile)


TOPIC = derive_topic(SETTINGS.coterie)


def make_publication(
    author: bytes, data: bytes = b"x", topics: tuple[str, ...] = (TOPIC,), key: bytes = b""
) -> rpc_pb2.RPC:
    """Return a publication with an invalid signature."""
    publication = rpc_pb2.Message(
        from_id=author, seqno=b"12345678", data=data, topicIDs=topics, key=key, signature=b"s" * 64
    )
    return rpc_pb2.RPC(publish=[publication])


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_garbage_on_any_protocol_is_tolerated(harness: Harness, protocol: str) -> None:
    for garbage in (
        b"",
        b"\x04\xff\xfe\xfd\n",  # A multistream line that is not UTF-8.
        b"\xff" * 11,  # An unterminated varint.
        b"\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01",  # A huge length prefix.
        bytes(4096),
        bytes(range(256)) * 16,
    ):
        await harness.hostile.send_raw(harness.victim, protocol, garbage)
    await harness.assert_still_works()


@pytest.mark.slow
async def test_malformed_publications_are_dropped(harness: Harness) -> None:
    valid_author = ID.from_base58(harness.hostile.peer).to_bytes()
    for rpc in (
        make_publication(valid_author, key=b"\xff\xff\xff"),
        make_publication(b"\x12\x20" + bytes(32), key=b"\xff\xff\xff"),
        make_publication(b""),
        make_publication(valid_author, topics=()),
        make_publication(valid_author, topics=("another", TOPIC)),
        make_publication(valid_author, data=bytes(100_000)),
        make_publication(ID.from_base58(harness.victim.peer).to_bytes()),
        make_publication(ID.from_base58(harness.friend.peer).to_bytes()),
        rpc_pb2.RPC(senderRecord=b"garbage", subscriptions=[rpc_pb2.RPC.SubOpts(subscribe=True, topicid="x" * 9999)]),
    ):
        await harness.hostile.send_raw(harness.victim, MESHSUB, encode_varint_prefixed(rpc.SerializeToString()))
    await harness.assert_still_works()
    assert harness.victim.get_stimuli(GossipReceived)[:-1] == []


@pytest.mark.slow
async def test_publication_from_a_removed_member_is_dropped(harness: Harness) -> None:
    harness.victim.non_members.add(harness.hostile.peer)
    rpc = make_publication(ID.from_base58(harness.hostile.peer).to_bytes())
    await harness.hostile.send_raw(harness.victim, MESHSUB, encode_varint_prefixed(rpc.SerializeToString()))
    await poll_until(lambda: harness.victim.libp2p.counters().dropped.get("announcement by a stranger") == 1)


async def test_oversized_frame_closes_the_connection(harness: Harness) -> None:
    await harness.hostile.send_raw(harness.victim, FRAMES_PROTOCOL, struct.pack(">I", 128 * 1024 + 1) + b"x" * 100)
    await harness.victim.wait_until(lambda: PeerDisconnected(harness.hostile.peer) in harness.victim.stimuli)
    assert harness.victim.libp2p.counters().dropped["frame too long"] == 1
    await harness.assert_still_works()


@pytest.mark.slow
async def test_maximum_size_frame_is_delivered_and_partial_frame_is_not(harness: Harness) -> None:
    longest = bytes(128 * 1024)
    await harness.hostile.send_raw(
        harness.victim, FRAMES_PROTOCOL, encode_frame(longest) + encode_frame(b"whole") + b"\0\0\0\5ha"
    )
    await harness.victim.wait_until(lambda: harness.victim.get_frames() == [longest, b"whole"])
    await harness.assert_still_works()


@pytest.mark.slow
async def test_oversized_request_is_not_served(harness: Harness) -> None:
    await harness.hostile.send_raw(harness.victim, FETCH_PROTOCOL, encode_frame(bytes(5000)))
    await poll_until(lambda: harness.victim.libp2p.counters().dropped.get("broken request") == 1)
    await harness.assert_still_works()


@pytest.mark.slow
async def test_fault_counter_keys_contain_no_remote_input(harness: Harness) -> None:
    """A peer could otherwise create an unbounded number of counter keys."""
    for length in (100, 101, 102):
        await harness.hostile.send_raw(harness.victim, HANDSHAKE_PROTOCOL, struct.pack(">I", length))
    assert harness.victim.libp2p.counters().dropped == {"wrong proof": 3}


async def test_repeated_faults_close_the_connection(harness: Harness) -> None:
    for _ in range(SETTINGS.faults_max + 1):
        await harness.hostile.send_raw(harness.victim, "", b"\x04\xff\xfe\xfd\n")
    await harness.victim.wait_until(lambda: PeerDisconnected(harness.hostile.peer) in harness.victim.stimuli)
    await harness.assert_still_works()


@pytest.mark.slow
async def test_streams_beyond_the_limit_are_reset(harness: Harness) -> None:
    connection = await harness.hostile.dial(harness.victim)
    with trio.fail_after(DEADLINE_S):
        for _ in range(SETTINGS.streams_per_peer_max + 4):
            await connection.new_stream()
    await poll_until(lambda: harness.victim.libp2p.counters().dropped.get("too many streams", 0) >= 4)
    await harness.assert_still_works()


@pytest.mark.slow
async def test_flow_control_violation_closes_the_connection(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    harness.victim.delivery_enabled = trio.Event()  # Stop reading.
    connection = await harness.hostile.dial(harness.victim)
    stream = await harness.hostile.open(connection, FRAMES_PROTOCOL)
    muxed = stream.muxed_conn
    assert isinstance(muxed, yamux.Yamux)
    header = struct.pack("!BBHII", 0, yamux.TYPE_DATA, 0, next(reversed(muxed.streams)), 60_000)
    with trio.fail_after(DEADLINE_S):
        for _ in range(200):
            if muxed.event_shutting_down.is_set():
                break
            with suppress(IOException):
                await write_raw_frames(connection, header + bytes(60_000))
        await muxed.event_closed.wait()
    harness.victim.delivery_enabled.set()
    await harness.assert_still_works()


async def test_non_member_buffering_is_limited_across_streams() -> None:
    async with open_libp2p_node(1) as victim, open_hostile_peer(2) as non_member:
        victim.non_members.add(non_member.peer)
        victim.delivery_enabled = trio.Event()  # Stop reading.
        connection = await non_member.dial(victim)
        streams = [await non_member.open(connection, FRAMES_PROTOCOL) for _ in range(8)]
        with trio.fail_after(DEADLINE_S):
            async with trio.open_nursery() as nursery:
                for stream in streams:
                    nursery.start_soon(fill, stream)
                await connection.event_closed.wait()
                nursery.cancel_scope.cancel()
        victim.delivery_enabled.set()
        await poll_until(lambda: victim.libp2p.counters().connections == 0)


async def fill(stream: "INetStream") -> None:
    """Write slightly less than the buffer limit of one stream, ignoring flow control."""
    muxed = cast(Any, stream).muxed_stream
    muxed.send_window = 1_000_000
    with suppress(Exception):
        await stream.write(bytes(1_000_000))


@pytest.mark.slow
async def test_sequential_connections_are_all_accepted() -> None:
    # py-libp2p takes 0.2 s to clean up a closed connection, so several are always pending.
    settings = replace(SETTINGS, connections_max=128, handshake_burst_max=10_000.0, untrusted_cpu_share=1.0)
    async with open_libp2p_node(1, settings) as node, open_hostile_peer(2) as visitor:
        node.non_members.add(visitor.peer)
        with trio.fail_after(60):
            for _ in range(260):
                connection = await visitor.dial(node)
                get_transport(connection.muxed_conn).abort()
                await connection.event_closed.wait()
        await poll_until(lambda: node.libp2p.counters().connections == 0)
        assert node.libp2p.counters().dropped.get("too many strangers", 0) == 0


async def test_disconnected_peer_is_removed_from_the_peerstore() -> None:
    async with open_libp2p_node(1) as node, open_libp2p_node(2) as friend:
        await connect(node, friend)
        peer_data = cast(Any, node.libp2p.components).swarm.peerstore.peer_data_map
        friend_id = ID.from_base58(friend.peer)
        await poll_until(lambda: friend_id in peer_data)
        node.network.drop(friend.peer, "a test")
        await poll_until(lambda: friend_id not in peer_data)


@pytest.mark.slow
async def test_connections_per_peer_are_limited() -> None:
    async with (
        open_libp2p_node(1, replace(SETTINGS, connections_per_peer_max=2)) as node,
        open_hostile_peer(2) as visitor,
    ):
        for _ in range(4):
            await visitor.dial(node)
        await poll_until(lambda: node.libp2p.counters().dropped.get("too many connections") == 2)
        assert node.libp2p.counters().connections == 2


@pytest.mark.slow
async def test_non_members_cannot_exhaust_member_connections() -> None:
    settings = replace(SETTINGS, untrusted_connections_max=2)
    async with open_libp2p_node(1, settings) as node, open_libp2p_node(2) as friend, open_hostile_peer(3) as crowd:
        node.non_members.add(crowd.peer)
        for _ in range(5):
            await crowd.dial(node)
        await poll_until(lambda: node.libp2p.counters().dropped.get("too many strangers") == 3)
        await connect(node, friend)


async def test_invalid_handshake_is_rejected() -> None:
    async with open_libp2p_node(1) as victim, open_libp2p_node(2) as friend:
        victim.responder = echo
        await connect(victim, friend)
        port = victim.libp2p.ports()[0]
        for garbage in (
            b"GET / HTTP/1.1\r\n\r\n",
            Random(1).randbytes(4096),
            b"\x13/multistream/1.0.0\n\x11/plaintext/2.0.0\n",
        ):
            with trio.fail_after(DEADLINE_S):
                stream = await trio.open_tcp_stream("127.0.0.1", port)
                await stream.send_all(garbage)
                await stream.send_eof()
                async with stream:
                    response = b""
                    try:
                        async for data in stream:
                            response += data
                    except trio.BrokenResourceError:
                        pass
                    assert b"/plaintext" not in response
                    assert b"/secio" not in response
        assert friend.network.post(victim.peer, b"still there?")
        await victim.wait_until(lambda: victim.get_frames() == [b"still there?"])


@pytest.mark.slow
async def test_unresponsive_peer_is_disconnected() -> None:
    settings = replace(SETTINGS, watchdog_interval_s=0.3, ping_timeout_s=0.2)
    async with open_libp2p_node(1, settings) as victim, open_hostile_peer(2) as frozen:
        connection = await frozen.dial(victim)
        await victim.wait_until(lambda: bool(victim.get_stimuli(PeerConnected)))
        async with cast(Any, connection.muxed_conn)._write_lock:  # Blocks all writes.
            await victim.wait_until(lambda: bool(victim.get_stimuli(PeerDisconnected)))
        assert victim.libp2p.counters().dropped["silent peer"] == 1


@pytest.mark.slow
async def test_idle_peer_that_responds_to_pings_stays_connected(monkeypatch: pytest.MonkeyPatch) -> None:
    ping, ping_results = YamuxConnection.ping, list[bool]()

    async def noted(connection: YamuxConnection, timeout_s: float) -> bool:
        ping_results.append(await ping(connection, timeout_s))
        return ping_results[-1]

    monkeypatch.setattr(YamuxConnection, "ping", noted)
    settings = replace(SETTINGS, watchdog_interval_s=0.1, ping_timeout_s=5.0)
    async with open_libp2p_node(1, settings) as node, open_libp2p_node(2) as idle:
        await connect(node, idle)
        await poll_until(lambda: len(ping_results) >= 3)
        assert all(ping_results)
        assert node.get_stimuli(PeerDisconnected) == []


async def test_oversized_handshake_is_aborted() -> None:
    """Announce a 512 MiB line, first before the security handshake and then in the negotiation after it."""
    async with open_libp2p_node(1) as victim, open_hostile_peer(2) as hostile:
        swarm = cast(Any, hostile.swarm)
        address = Multiaddr(victim.libp2p.addresses()[0])
        transport = swarm.transport_manager.transport_for_dialing(address)
        with trio.fail_after(3.0):
            raw = await transport.dial(address)
            await write_until_closed(raw, b"\xff\xff\xff\xff\x01")
            raw = await transport.dial(address)
            secured = await swarm.upgrader.upgrade_security(raw, True, ID.from_base58(victim.peer))
            await write_until_closed(secured, b"\x13/multistream/1.0.0\n\xff\xff\xff\xff\x01")


async def write_until_closed(connection: Any, start: bytes) -> None:
    """Write until the remote side closes the connection."""
    await connection.write(start)
    with suppress(IOException, RawConnError):
        while True:
            await connection.write(bytes(60_000))
    await connection.close()


async def test_disconnect_before_delivery_leaks_no_tasks() -> None:
    async with open_libp2p_node(1) as node, open_hostile_peer(2) as peer:
        nursery = node.libp2p.components.nursery
        before = len(nursery.child_tasks)
        node.delivery_enabled = trio.Event()
        for _ in range(3):
            connection, tasks = await peer.dial(node), len(nursery.child_tasks)
            await peer.open(connection, FRAMES_PROTOCOL)
            await poll_until(partial(_has_more_than, nursery, tasks))
            get_transport(connection.muxed_conn).abort()
            await poll_until(lambda: not node.network.connected())
        node.delivery_enabled.set()
        await poll_until(lambda: len(nursery.child_tasks) == before)


def _has_more_than(nursery: trio.Nursery, tasks: int) -> bool:
    return len(nursery.child_tasks) > tasks
