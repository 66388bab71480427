"""A faulty or hostile peer loses its own connection. The honest peer beside it notices nothing."""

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

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import DEADLINE_S, fetch_all, poll_until
from coterie.network.addresses import Multiaddr
from coterie.network.discovery.membership_handshake import HANDSHAKE_PROTOCOL
from coterie.network.messaging.fetches import FETCH_PROTOCOL
from coterie.network.messaging.frames import FRAMES_PROTOCOL
from coterie.network.messaging.framing import encode_frame
from coterie.network.messaging.gossip import derive_topic
from coterie.network.reachability.autonat import AUTONAT_PROTOCOL
from coterie.network.relaying.circuits import HOP_PROTOCOL, STOP_PROTOCOL
from coterie.network.relaying.dcutr import DCUTR_PROTOCOL
from coterie.network.transport.connection import get_transport
from coterie.network.transport.muxer import YamuxConnection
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
class Stage:
    """The victim, its friend, and the one who means ill: a member, so that no door is closed to it."""

    victim: Libp2pNode
    friend: Libp2pNode
    hostile: HostilePeer

    async def still_works(self) -> None:
        """The victim and its friend go on as if nothing had happened."""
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
    """Serves what it was asked."""
    yield request


@pytest.fixture
async def stage() -> AsyncGenerator[Stage]:
    """Connects all three."""
    async with open_libp2p_node(1) as victim, open_libp2p_node(2) as friend, open_hostile_peer(3) as hostile:
        victim.responder = echo
        await connect(victim, friend)
        await hostile.dial(victim)
        await victim.wait_until(lambda: PeerConnected(hostile.peer) in victim.stimuli)
        yield Stage(victim, friend, hostile)


TOPIC = derive_topic(SETTINGS.coterie)


def message(author: bytes, data: bytes = b"x", topics: tuple[str, ...] = (TOPIC,), key: bytes = b"") -> rpc_pb2.RPC:
    """A publication with a signature that is none."""
    publication = rpc_pb2.Message(
        from_id=author, seqno=b"12345678", data=data, topicIDs=topics, key=key, signature=b"s" * 64
    )
    return rpc_pb2.RPC(publish=[publication])


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_garbage_on_any_protocol(stage: Stage, protocol: str) -> None:
    for garbage in (
        b"",
        b"\x04\xff\xfe\xfd\n",  # a line of the protocol negotiation that is not UTF-8
        b"\xff" * 11,  # a varint without an end
        b"\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01",  # a huge length
        bytes(4096),
        bytes(range(256)) * 16,
    ):
        await stage.hostile.send_raw(stage.victim, protocol, garbage)
    await stage.still_works()


async def test_publications_that_the_library_chokes_on(stage: Stage) -> None:
    sound_author = ID.from_base58(stage.hostile.peer).to_bytes()
    for rpc in (
        message(sound_author, key=b"\xff\xff\xff"),
        message(b"\x12\x20" + bytes(32), key=b"\xff\xff\xff"),
        message(b""),
        message(sound_author, topics=()),
        message(sound_author, topics=("another", TOPIC)),
        message(sound_author, data=bytes(100_000)),
        message(ID.from_base58(stage.victim.peer).to_bytes()),
        message(ID.from_base58(stage.friend.peer).to_bytes()),
        rpc_pb2.RPC(senderRecord=b"garbage", subscriptions=[rpc_pb2.RPC.SubOpts(subscribe=True, topicid="x" * 9999)]),
    ):
        await stage.hostile.send_raw(stage.victim, MESHSUB, encode_varint_prefixed(rpc.SerializeToString()))
    await stage.still_works()
    assert stage.victim.get_stimuli(GossipReceived)[:-1] == []


async def test_who_was_a_member_and_knows_the_topic_is_not_heard(stage: Stage) -> None:
    stage.victim.non_members.add(stage.hostile.peer)
    rpc = message(ID.from_base58(stage.hostile.peer).to_bytes())
    await stage.hostile.send_raw(stage.victim, MESHSUB, encode_varint_prefixed(rpc.SerializeToString()))
    await poll_until(lambda: stage.victim.libp2p.counters().dropped.get("announcement by a stranger") == 1)


async def test_a_frame_that_is_too_long_costs_the_connection(stage: Stage) -> None:
    await stage.hostile.send_raw(stage.victim, FRAMES_PROTOCOL, struct.pack(">I", 128 * 1024 + 1) + b"x" * 100)
    await stage.victim.wait_until(lambda: PeerDisconnected(stage.hostile.peer) in stage.victim.stimuli)
    assert stage.victim.libp2p.counters().dropped["frame too long"] == 1
    await stage.still_works()


async def test_the_longest_frame_arrives_and_half_a_frame_does_not(stage: Stage) -> None:
    longest = bytes(128 * 1024)
    await stage.hostile.send_raw(
        stage.victim, FRAMES_PROTOCOL, encode_frame(longest) + encode_frame(b"whole") + b"\0\0\0\5ha"
    )
    await stage.victim.wait_until(lambda: stage.victim.get_frames() == [longest, b"whole"])
    await stage.still_works()


async def test_a_request_that_is_too_long_is_not_served(stage: Stage) -> None:
    await stage.hostile.send_raw(stage.victim, FETCH_PROTOCOL, encode_frame(bytes(5000)))
    await poll_until(lambda: stage.victim.libp2p.counters().dropped.get("broken request") == 1)
    await stage.still_works()


async def test_faults_are_counted_by_names_of_ours(stage: Stage) -> None:
    """They hold no words of the other side: it could make up a new one each time."""
    for length in (100, 101, 102):
        await stage.hostile.send_raw(stage.victim, HANDSHAKE_PROTOCOL, struct.pack(">I", length))
    assert stage.victim.libp2p.counters().dropped == {"wrong proof": 3}


async def test_who_goes_on_breaking_streams_is_cut_off(stage: Stage) -> None:
    for _ in range(SETTINGS.faults_max + 1):
        await stage.hostile.send_raw(stage.victim, "", b"\x04\xff\xfe\xfd\n")
    await stage.victim.wait_until(lambda: PeerDisconnected(stage.hostile.peer) in stage.victim.stimuli)
    await stage.still_works()


async def test_more_streams_than_allowed_are_reset(stage: Stage) -> None:
    connection = await stage.hostile.dial(stage.victim)
    with trio.fail_after(DEADLINE_S):
        for _ in range(SETTINGS.streams_per_peer_max + 4):
            await connection.new_stream()
    await poll_until(lambda: stage.victim.libp2p.counters().dropped.get("too many streams", 0) >= 4)
    await stage.still_works()


async def test_who_ignores_the_window_is_cut_off(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    stage.victim.delivery_enabled = trio.Event()  # nothing is read any more
    connection = await stage.hostile.dial(stage.victim)
    stream = await stage.hostile.open(connection, FRAMES_PROTOCOL)
    muxed = stream.muxed_conn
    assert isinstance(muxed, yamux.Yamux)
    header = struct.pack("!BBHII", 0, yamux.TYPE_DATA, 0, next(reversed(muxed.streams)), 60_000)
    with trio.fail_after(DEADLINE_S):
        for _ in range(200):
            if muxed.event_shutting_down.is_set():
                break
            with suppress(IOException):
                await muxed.secured_conn.write(header + bytes(60_000))
        await muxed.event_closed.wait()
    stage.victim.delivery_enabled.set()
    await stage.still_works()


async def test_a_stranger_cannot_make_us_hold_much_on_many_streams() -> None:
    async with open_libp2p_node(1) as victim, open_hostile_peer(2) as stranger:
        victim.non_members.add(stranger.peer)
        victim.delivery_enabled = trio.Event()  # nothing is read
        connection = await stranger.dial(victim)
        streams = [await stranger.open(connection, FRAMES_PROTOCOL) for _ in range(8)]
        with trio.fail_after(DEADLINE_S):
            async with trio.open_nursery() as nursery:
                for stream in streams:
                    nursery.start_soon(fill, stream)
                await connection.event_closed.wait()
                nursery.cancel_scope.cancel()
        victim.delivery_enabled.set()
        await poll_until(lambda: victim.libp2p.counters().connections == 0)


async def fill(stream: "INetStream") -> None:
    """Writes as much as is let through, and a little less than would be too much for one stream."""
    muxed = cast(Any, stream).muxed_stream
    muxed.send_window = 1_000_000
    with suppress(Exception):
        await stream.write(bytes(1_000_000))


async def test_many_connections_one_after_the_other_are_all_accepted() -> None:
    # The library takes a fifth of a second to clear away a connection that has ended: some are always under way.
    settings = replace(SETTINGS, connections_max=128, handshake_burst_max=10_000.0, untrusted_cpu_share=1.0)
    async with open_libp2p_node(1, settings) as station, open_hostile_peer(2) as visitor:
        station.non_members.add(visitor.peer)
        with trio.fail_after(60):
            for _ in range(260):
                connection = await visitor.dial(station)
                get_transport(connection.muxed_conn).abort()
                await connection.event_closed.wait()
        await poll_until(lambda: station.libp2p.counters().connections == 0)
        assert station.libp2p.counters().dropped.get("too many strangers", 0) == 0


async def test_who_has_left_is_forgotten() -> None:
    async with open_libp2p_node(1) as station, open_libp2p_node(2) as friend:
        await connect(station, friend)
        known = cast(Any, station.libp2p.components).swarm.peerstore.peer_data_map
        friend_id = ID.from_base58(friend.peer)
        await poll_until(lambda: friend_id in known)
        station.network.drop(friend.peer, "a test")
        await poll_until(lambda: friend_id not in known)


async def test_one_peer_has_only_so_many_connections() -> None:
    async with (
        open_libp2p_node(1, replace(SETTINGS, connections_per_peer_max=2)) as station,
        open_hostile_peer(2) as visitor,
    ):
        for _ in range(4):
            await visitor.dial(station)
        await poll_until(lambda: station.libp2p.counters().dropped.get("too many connections") == 2)
        assert station.libp2p.counters().connections == 2


async def test_strangers_do_not_crowd_out_members() -> None:
    settings = replace(SETTINGS, untrusted_connections_max=2)
    async with open_libp2p_node(1, settings) as station, open_libp2p_node(2) as friend, open_hostile_peer(3) as crowd:
        station.non_members.add(crowd.peer)
        for _ in range(5):
            await crowd.dial(station)
        await poll_until(lambda: station.libp2p.counters().dropped.get("too many strangers") == 3)
        await connect(station, friend)


async def test_bytes_that_are_no_handshake() -> None:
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
                    answer = b""
                    try:
                        async for data in stream:
                            answer += data
                    except trio.BrokenResourceError:
                        pass
                    assert b"/plaintext" not in answer
                    assert b"/secio" not in answer
        assert friend.network.post(victim.peer, b"still there?")
        await victim.wait_until(lambda: victim.get_frames() == [b"still there?"])


async def test_a_frozen_peer_is_noticed() -> None:
    settings = replace(SETTINGS, watchdog_interval_s=0.3, ping_timeout_s=0.2)
    async with open_libp2p_node(1, settings) as victim, open_hostile_peer(2) as frozen:
        connection = await frozen.dial(victim)
        await victim.wait_until(lambda: bool(victim.get_stimuli(PeerConnected)))
        async with cast(Any, connection.muxed_conn)._write_lock:  # no byte leaves it any more
            await victim.wait_until(lambda: bool(victim.get_stimuli(PeerDisconnected)))
        assert victim.libp2p.counters().dropped["silent peer"] == 1


async def test_an_idle_peer_that_lives_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    ping, answered = YamuxConnection.ping, list[bool]()

    async def noted(carrier: YamuxConnection, patience_s: float) -> bool:
        answered.append(await ping(carrier, patience_s))
        return answered[-1]

    monkeypatch.setattr(YamuxConnection, "ping", noted)
    settings = replace(SETTINGS, watchdog_interval_s=0.1, ping_timeout_s=5.0)
    async with open_libp2p_node(1, settings) as station, open_libp2p_node(2) as idle:
        await connect(station, idle)
        await poll_until(lambda: len(answered) >= 3)
        assert all(answered)
        assert station.get_stimuli(PeerDisconnected) == []


async def test_a_handshake_without_an_end_is_cut_short() -> None:
    """A line of half a gigabyte, first to the handshake, and then to the negotiation that follows it."""
    async with open_libp2p_node(1) as victim, open_hostile_peer(2) as hostile:
        swarm = cast(Any, hostile.swarm)
        address = Multiaddr(victim.libp2p.addresses()[0])
        transport = swarm.transport_manager.transport_for_dialing(address)
        with trio.fail_after(3.0):
            raw = await transport.dial(address)
            await write_for_ever(raw, b"\xff\xff\xff\xff\x01")
            raw = await transport.dial(address)
            secured = await swarm.upgrader.upgrade_security(raw, True, ID.from_base58(victim.peer))
            await write_for_ever(secured, b"\x13/multistream/1.0.0\n\xff\xff\xff\xff\x01")


async def write_for_ever(connection: Any, start: bytes) -> None:
    """Writes until the other side has enough."""
    await connection.write(start)
    with suppress(IOException, RawConnError):
        while True:
            await connection.write(bytes(60_000))
    await connection.close()


async def test_who_left_before_anybody_was_told_leaves_no_task_behind() -> None:
    async with open_libp2p_node(1) as station, open_hostile_peer(2) as peer:
        nursery = station.libp2p.components.nursery
        before = len(nursery.child_tasks)
        station.delivery_enabled = trio.Event()
        for _ in range(3):
            connection, tasks = await peer.dial(station), len(nursery.child_tasks)
            await peer.open(connection, FRAMES_PROTOCOL)
            await poll_until(partial(_has_more_than, nursery, tasks))
            get_transport(connection.muxed_conn).abort()
            await poll_until(lambda: not station.network.connected())
        station.delivery_enabled.set()
        await poll_until(lambda: len(nursery.child_tasks) == before)


def _has_more_than(nursery: trio.Nursery, tasks: int) -> bool:
    return len(nursery.child_tasks) > tasks
