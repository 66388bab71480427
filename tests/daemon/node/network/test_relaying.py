"""Tests for using a relay, acting as one, and upgrading to a direct connection."""

import os
from collections.abc import AsyncGenerator
from dataclasses import replace
from ipaddress import ip_network
from math import inf

import pytest
import trio
from libp2p.relay.circuit_v2.pb.circuit_pb2 import HopMessage, Status, StopMessage

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import SETTINGS, Libp2pNode, open_libp2p_node
from contracts.network_contract import DEADLINE_S, fetch_all, poll_until
from contracts.relay_helpers import (
    UNDIALABLE_SETTINGS,
    connect_to,
    get_relayed_peers,
    get_relays,
    reserve,
    speed_up_relaying,
)
from coterie.node.network.addresses import Multiaddr
from coterie.node.network.connections.links import Route
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.messaging.fetches import FETCH_PROTOCOL
from coterie.node.network.messaging.framing import StreamBroken, close_stream, open_stream, read_message, write_message
from coterie.node.network.reachability import monitor, observed
from coterie.node.network.reachability.autonat import AutoNat
from coterie.node.network.relaying import service
from coterie.node.network.relaying.circuits import HOP_PROTOCOL, build_hop_connect, decode_limit
from coterie.node.network.transport import connection
from coterie.node.ports.network import Unreachable
from coterie.node.transfer import blob_download
from coterie_protocols.encoding import blob_cid_from_digest
from coterie_protocols.stimuli import GossipReceived, PeerDisconnected
from coterie_protocols.sync.requests import BlobRequest, decode_request_untrusted, encode_request

pytestmark = [pytest.mark.slow, pytest.mark.libp2p]

MANY_CIRCUITS_SETTINGS = replace(UNDIALABLE_SETTINGS, connections_per_peer_max=SETTINGS.circuits_per_peer_max)
"""For tests in which replaced circuits accumulate."""


@pytest.fixture(autouse=True)
def _fast_relaying(monkeypatch: pytest.MonkeyPatch) -> None:
    speed_up_relaying(monkeypatch)


@pytest.fixture
def may_upgrade(monkeypatch: pytest.MonkeyPatch) -> trio.Event:
    """Keep connections relayed until the event is set. On loopback, hole punching succeeds at the first attempt."""
    allowed, upgrade = trio.Event(), service.RelayedConnections._upgrade_to_direct

    async def upgrade_when_allowed(*arguments: object) -> None:
        await allowed.wait()
        await upgrade(*arguments)

    monkeypatch.setattr(service.RelayedConnections, "_upgrade_to_direct", upgrade_when_allowed)
    return allowed


async def send_frames(sender: Libp2pNode, receiver: Libp2pNode, frames: int) -> None:
    """Send frames and wait until they have all arrived in order."""
    sent = [f"{sender.peer} {len(receiver.stimuli)} {number}".encode() for number in range(frames)]
    before = len(receiver.get_frames())
    for frame in sent:
        assert await sender.network.send(receiver.peer, frame)
        await trio.sleep(0.01)
    await receiver.wait_until(lambda: receiver.get_frames()[before:] == sent)


@pytest.mark.parametrize("dial_lag_s", [0, 0.3], ids=["quick dial", "dial returns after the connection is visible"])
async def test_direct_connection_replaces_the_relayed_one(
    dial_lag_s: float, may_upgrade: trio.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def connected(table, network, conn) -> None:
        link = table.admit(conn)
        if link and link.route is Route.DIRECT and len(table.get_session(link.peer).links) > 1:
            await trio.sleep(dial_lag_s)

    monkeypatch.setattr(ConnectionTable, "connected", connected)
    async with open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden, open_libp2p_node(3) as other:
        async with open_libp2p_node(1) as relay:
            await reserve(hidden, relay)
            await connect_to(other, hidden)
            assert get_relayed_peers(other) == {hidden.peer}
            hidden.network.keep_connected(other.peer, other.network.addresses())
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send_frames, other, hidden, 100)
                await hidden.wait_until(lambda: bool(hidden.get_frames()))
                may_upgrade.set()
                await poll_until(lambda: not get_relayed_peers(other) and not get_relayed_peers(hidden))
                await poll_until(lambda: _count_extra_connections(relay) == 0)
        await send_frames(hidden, other, 3)
        await poll_until(lambda: _receives_gossip(other, hidden))
        await poll_until(lambda: _receives_gossip(hidden, other))
        assert PeerDisconnected(hidden.peer) not in other.stimuli
        assert PeerDisconnected(other.peer) not in hidden.stimuli


def _receives_gossip(listener: Libp2pNode, speaker: Libp2pNode) -> bool:
    """Broadcast a message and return whether any broadcast from `speaker` has arrived."""
    speaker.network.broadcast(os.urandom(8))
    return any(stimulus.peer == speaker.peer for stimulus in listener.get_stimuli(GossipReceived))


def _receives_frame(speaker: Libp2pNode, listener: Libp2pNode) -> bool:
    """Send a frame and return whether any has arrived. Frames in flight are lost when a relay stops."""
    speaker.network.post(listener.peer, b"still there")
    return b"still there" in listener.get_frames()


def _count_extra_connections(relay: Libp2pNode) -> int:
    """Return the number of connections beyond one per connected peer."""
    return relay.libp2p.counters().connections - len(relay.libp2p.connected())


async def test_fails_over_to_a_second_relay() -> None:
    async with (
        open_libp2p_node(2, UNDIALABLE_SETTINGS) as left,
        open_libp2p_node(3, UNDIALABLE_SETTINGS) as right,
        open_libp2p_node(4) as second,
    ):
        async with open_libp2p_node(1) as first:
            await reserve(left, first, second)
            await connect_to(right, left)
        await poll_until(lambda: get_relays(left) == {second.peer})
        await poll_until(lambda: _receives_frame(right, left))


@pytest.mark.parametrize("key", [None, bytes(32)], ids=["open", "private"])
async def test_circuit_is_renewed_before_it_expires(key: bytes | None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "RENEWAL_FRACTION", 0.1)  # Leaves enough time on a busy machine.
    relaying, hidden = (
        replace(SETTINGS, circuit_s_max=10, network_key=key),
        replace(MANY_CIRCUITS_SETTINGS, network_key=key),
    )
    async with (
        open_libp2p_node(1, relaying) as relay,
        open_libp2p_node(2, hidden) as left,
        open_libp2p_node(3, hidden) as right,
    ):
        await reserve(left, relay)
        await connect_to(right, left)
        started_at = trio.current_time()
        while trio.current_time() - started_at < relaying.circuit_s_max:
            await send_frames(right, left, 50)
            await send_frames(left, right, 50)
        for node in (left, right):
            assert node.get_stimuli(PeerDisconnected) == []


async def test_large_blob_is_resumed_across_limited_circuits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blob_download, "RESUME_DELAYS_S", (0.1,) * 40)
    blob = os.urandom(400 * 1024)

    async def answer(request: bytes) -> AsyncGenerator[bytes]:
        blob_request = decode_request_untrusted(request)
        assert isinstance(blob_request, BlobRequest)
        yield blob[blob_request.offset :]

    limited = replace(SETTINGS, circuit_bytes_max=256 * 1024)
    async with (
        open_libp2p_node(1, limited) as relay,
        open_libp2p_node(2, MANY_CIRCUITS_SETTINGS) as left,
        open_libp2p_node(3, MANY_CIRCUITS_SETTINGS) as right,
    ):
        await reserve(left, relay)
        await connect_to(right, left)
        left.responder = answer
        limits = [right.libp2p.streams.get_relay_limit(node.peer) for node in (left, relay)]
        assert limits == ["256 KiB or 4 h", ""]
        with pytest.raises(Unreachable, match=r"exceeds the relay's data limit .* after 256 KiB or 4 h"):
            await fetch_all(right.network, left.peer, encode_request(BlobRequest(blob_cid_from_digest(blob))))
        chunks = blob_download.BlobDownload(right.network, blob_cid_from_digest(blob)).stream([left.peer])
        assert b"".join([chunk async for chunk in chunks]) == blob
        await send_frames(right, left, 3)
        assert right.get_stimuli(PeerDisconnected) == []


async def send_hop_request(peer: HostilePeer, relay: Libp2pNode, message: HopMessage) -> HopMessage:
    """Send a request to the relay and return its response."""
    stream = await open_stream(await peer.dial(relay), HOP_PROTOCOL, DEADLINE_S)
    await write_message(stream, message, DEADLINE_S)
    response = await read_message(stream, HopMessage, DEADLINE_S)
    await close_stream(stream)
    return response


async def test_non_members_may_connect_but_not_reserve() -> None:
    async with (
        open_libp2p_node(1) as relay,
        open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden,
        open_hostile_peer(3) as non_member,
    ):
        relay.non_members.add(non_member.peer)
        await reserve(hidden, relay)
        denied = await send_hop_request(non_member, relay, HopMessage(type=HopMessage.RESERVE))
        assert denied.status == Status.PERMISSION_DENIED
        granted = await send_hop_request(non_member, relay, build_hop_connect(hidden.peer))
        assert granted.status == Status.OK
        assert decode_limit(granted).is_short
        unreserved = await send_hop_request(non_member, relay, build_hop_connect(non_member.peer))
        assert unreserved.status == Status.NO_RESERVATION


async def test_non_members_may_reserve_when_relaying_for_anyone() -> None:
    settings = replace(
        SETTINGS, relay_for="anyone", untrusted_s_max=3600.0, watchdog_interval_s=0.05, ping_timeout_s=DEADLINE_S
    )
    async with (
        open_libp2p_node(1, settings) as relay,
        open_hostile_peer(2) as non_member,
        open_hostile_peer(3) as other,
        open_hostile_peer(4) as visitor,
    ):
        relay.non_members |= {non_member.peer, other.peer, visitor.peer}
        components = relay.libp2p.components
        for peer in (non_member, other):
            assert (await send_hop_request(peer, relay, HopMessage(type=HopMessage.RESERVE))).status == Status.OK
        await poll_until(lambda: non_member.peer in components.neighbors and other.peer in components.neighbors)
        for peer in (non_member, other):
            components.connections.get_session(peer.peer).links[0].since -= settings.untrusted_s_max
        await visitor.dial(relay)
        await poll_until(lambda: visitor.peer in relay.libp2p.connected())
        components.connections.get_session(visitor.peer).links[0].since -= settings.untrusted_s_max
        await poll_until(lambda: relay.libp2p.counters().dropped.get("stranger stayed") == 1)
        assert relay.libp2p.connected() == {non_member.peer, other.peer}


async def test_hop_protocol_is_disabled_when_relaying_for_nobody() -> None:
    async with open_libp2p_node(1, replace(SETTINGS, relay_for="nobody")) as relay, open_hostile_peer(2) as peer:
        with pytest.raises(StreamBroken):
            await send_hop_request(peer, relay, HopMessage(type=HopMessage.RESERVE))


async def test_stop_request_without_a_reservation_is_denied() -> None:
    async with open_libp2p_node(1) as node, open_hostile_peer(2) as peer:
        stream = await open_stream(await peer.dial(node), "/libp2p/circuit/relay/0.2.0/stop", DEADLINE_S)
        await write_message(stream, StopMessage(type=StopMessage.CONNECT), DEADLINE_S)
        assert (await read_message(stream, StopMessage, DEADLINE_S)).status == Status.PERMISSION_DENIED


def test_missing_limit_means_unlimited() -> None:
    assert not decode_limit(HopMessage()).is_short
    assert decode_limit(HopMessage()).seconds == inf


async def test_relay_address_is_withdrawn_when_the_relay_disconnects() -> None:
    async with open_libp2p_node(1) as relay, open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden:
        await reserve(hidden, relay)
        relayed = [address for address in hidden.network.addresses() if "p2p-circuit" in address]
        assert relayed == [f"{relay.network.addresses()[0]}/p2p/{relay.peer}/p2p-circuit"]
        relay.network.drop(hidden.peer, "a test")
        await hidden.wait_until(lambda: PeerDisconnected(relay.peer) in hidden.stimuli)
        await poll_until(lambda: "p2p-circuit" not in " ".join(hidden.network.addresses()))


async def test_relay_is_kept_while_reachability_is_rechecked_on_another_network(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A job's container network is such a change too, and leaves all connections and advertised addresses intact."""
    async with (
        open_libp2p_node(1) as relay,
        open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden,
        open_libp2p_node(3, UNDIALABLE_SETTINGS) as other,
    ):
        await reserve(hidden, relay)
        addresses_changed = hidden.libp2p.components.addresses.changed
        may_answer = trio.Event()
        request_dial_back = AutoNat.request_dial_back

        async def answer_late(*arguments: object) -> object:
            await may_answer.wait()
            return await request_dial_back(*arguments)

        monkeypatch.setattr(AutoNat, "request_dial_back", answer_late)
        monkeypatch.setattr(monitor, "get_local_networks", lambda: [ip_network("192.0.2.0/24")])
        await poll_until(lambda: hidden.libp2p.report().nat.reachable == "unknown")
        await connect_to(other, hidden)
        may_answer.set()
        await poll_until(lambda: hidden.libp2p.report().nat.reachable == "no")
        assert not addresses_changed.is_set()


async def test_surviving_connections_are_asked_for_the_observed_address_again(monkeypatch: pytest.MonkeyPatch) -> None:
    endpoint = observed.Endpoint("127.0.0.1", 9)
    monkeypatch.setattr(monitor.ReachabilityMonitor, "_is_observer", lambda *_: True)
    monkeypatch.setattr(observed, "parse_endpoint_untrusted", lambda _: endpoint)
    async with open_libp2p_node(1) as observer, open_libp2p_node(2) as node:
        await connect_to(node, observer)
        await poll_until(lambda: node.libp2p.report().nat.observed == ("127.0.0.1:9",))
        endpoint = observed.Endpoint("127.0.0.1", 7)
        monkeypatch.setattr(monitor, "get_local_networks", lambda: [ip_network("192.0.2.0/24")])
        await poll_until(lambda: node.libp2p.report().nat.observed == ("127.0.0.1:7",))


async def test_relay_does_not_dial_itself_for_a_member_that_has_stopped() -> None:
    async with open_libp2p_node(1) as relay:
        async with open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden:
            await reserve(hidden, relay)
            addresses = [Multiaddr(text) for text in hidden.network.addresses() if "p2p-circuit" in text]
        await relay.wait_until(lambda: PeerDisconnected(hidden.peer) in relay.stimuli)
        dialer, dials = relay.libp2p.components.dialer, relay.libp2p.counters().dials
        assert not await dialer.dial(hidden.peer, addresses, "test")
        assert not await dialer.dial(relay.peer, [Multiaddr(relay.network.addresses()[0])], "test")
        assert (relay.libp2p.connected(), relay.libp2p.counters().dials) == (frozenset(), dials)


async def test_connection_from_a_peer_with_the_same_key_is_rejected() -> None:
    async with open_libp2p_node(1) as node, open_hostile_peer(1) as twin:
        await twin.dial(node)
        await poll_until(lambda: node.libp2p.counters().dropped.get("own peer ID") or node.libp2p.connected())
        assert not node.libp2p.connected()
        assert node.stimuli == []


async def test_relay_is_reserved_when_no_member_can_test_reachability() -> None:
    """Behind a reverse proxy or an HTTP proxy, no address matches the one that the relay sees."""
    unmatched = replace(SETTINGS, announce=("/ip4/127.0.0.2/tcp/9",))
    async with open_libp2p_node(1) as relay, open_libp2p_node(2, unmatched) as hidden:
        await reserve(hidden, relay)
        assert hidden.libp2p.report().nat.reachable == "unknown"


async def test_relay_is_reserved_by_a_peer_that_is_reachable_only_over_ipv6() -> None:
    ipv6 = replace(SETTINGS, listen=("/ip6/::1/tcp/0",))
    async with open_libp2p_node(1, ipv6) as relay, open_libp2p_node(2, ipv6) as node:
        await connect_to(node, relay)
        await poll_until(lambda: node.libp2p.report().nat.reachable == "yes")
        await poll_until(lambda: get_relays(node) == {relay.peer})


async def test_byte_stream_outlives_the_replacement_of_its_relayed_connection(
    may_upgrade: trio.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service, "GRACE_S", 0.0)  # Only the stream keeps the connection open.

    async def echo(_: object, stream: trio.abc.HalfCloseableStream) -> None:
        async for data in stream:
            await stream.send_all(data)

    async with (
        open_libp2p_node(1) as relay,
        open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden,
        open_libp2p_node(3) as other,
    ):
        await reserve(hidden, relay)
        await connect_to(other, hidden)
        path = next(path for path in other.libp2p.report().connections.paths if path.peer == hidden.peer)
        assert (path.route, path.relay) == ("relayed", relay.peer)
        hidden.libp2p.streams.register("echo", echo)
        links = other.libp2p.components.connections.get_session(hidden.peer).links
        (relayed,) = links
        (accepted,) = hidden.libp2p.components.connections.get_session(other.peer).links
        async with other.libp2p.streams.connect(hidden.peer, "echo") as stream:
            hidden.network.keep_connected(other.peer, other.network.addresses())
            may_upgrade.set()
            await poll_until(lambda: relayed.draining and accepted.draining)
            for _ in range(10):
                await stream.send_all(b"x")
                assert await stream.receive_some() == b"x"
        await poll_until(lambda: relayed not in links)
        path = next(path for path in other.libp2p.report().connections.paths if path.peer == hidden.peer)
        assert path.route == "direct"
        assert path.sent_bytes > relayed.coterie_transport.sent_bytes > 0


@pytest.mark.parametrize("is_older_server", [False, True])
async def test_replaced_connection_stays_open_only_until_its_fetch_ends(
    is_older_server: bool, may_upgrade: trio.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service, "GRACE_S", 0.0)
    may_finish = trio.Event()

    async def respond(_: bytes) -> AsyncGenerator[bytes]:
        yield b"start"
        await may_finish.wait()
        yield b"end"

    async with (
        open_libp2p_node(1) as relay,
        open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden,
        open_libp2p_node(3) as other,
    ):
        if is_older_server:
            del hidden.libp2p.components.host.multiselect.handlers[FETCH_PROTOCOL]
        hidden.responder = respond
        await reserve(hidden, relay)
        await connect_to(other, hidden)
        links = other.libp2p.components.connections.get_session(hidden.peer).links
        (relayed,) = links
        (accepted,) = hidden.libp2p.components.connections.get_session(other.peer).links
        async with other.network.fetch(hidden.peer, b"x") as chunks:
            assert await anext(chunks) == b"start"
            hidden.network.keep_connected(other.peer, other.network.addresses())
            may_upgrade.set()
            await poll_until(lambda: relayed.draining and accepted.draining)
            may_finish.set()
            assert [chunk async for chunk in chunks] == [b"end"]
        await poll_until(lambda: relayed not in links)
