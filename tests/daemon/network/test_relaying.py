"""Finding a relay, being one, and getting away from it again."""

import os
from collections.abc import AsyncGenerator
from dataclasses import replace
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
from coterie.network.messaging.framing import StreamBroken, close_stream, open_stream, read_message, write_message
from coterie.network.relaying.circuits import HOP_PROTOCOL, build_hop_connect, decode_limit
from coterie.network.transport import connection
from coterie.peer import blob_fetcher
from coterie.ports.network import Unreachable
from coterie_protocols.encoding import blob_cid_from_digest
from coterie_protocols.stimuli import GossipReceived, PeerDisconnected
from coterie_protocols.sync.requests import BlobRequest, decode_request_untrusted, encode_request

pytestmark = pytest.mark.libp2p


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    speed_up_relaying(monkeypatch)


async def chat(here: Libp2pNode, there: Libp2pNode, frames: int) -> None:
    """Frames arrive in order, also while connections come and go."""
    sent = [f"{here.peer} {len(there.stimuli)} {number}".encode() for number in range(frames)]
    before = len(there.get_frames())
    for frame in sent:
        assert await here.network.send(there.peer, frame)
        await trio.sleep(0.01)
    await there.wait_until(lambda: there.get_frames()[before:] == sent)


async def test_a_direct_connection_takes_the_place_of_the_relayed_one() -> None:
    async with open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden, open_libp2p_node(3) as other:
        async with open_libp2p_node(1) as relay:
            await reserve(hidden, relay)
            await connect_to(other, hidden)
            assert get_relayed_peers(other) == {hidden.peer}
            hidden.network.keep_connected(other.peer, other.network.addresses())
            async with trio.open_nursery() as nursery:
                nursery.start_soon(chat, other, hidden, 100)
                await poll_until(lambda: not get_relayed_peers(other) and not get_relayed_peers(hidden))
                await poll_until(lambda: _served(relay) == 0)
        await chat(hidden, other, 3)
        await poll_until(lambda: _hears(other, hidden))
        await poll_until(lambda: _hears(hidden, other))
        assert PeerDisconnected(hidden.peer) not in other.stimuli
        assert PeerDisconnected(other.peer) not in hidden.stimuli


def _hears(listener: Libp2pNode, speaker: Libp2pNode) -> bool:
    """Says something, and tells whether anything of it has come."""
    speaker.network.broadcast(os.urandom(8))
    return any(it.peer == speaker.peer for it in listener.get_stimuli(GossipReceived))


def _reaches(speaker: Libp2pNode, listener: Libp2pNode) -> bool:
    """Sends a frame, and tells whether any has come: what is under way when a relay dies is lost."""
    speaker.network.post(listener.peer, b"still there")
    return b"still there" in listener.get_frames()


def _served(relay: Libp2pNode) -> int:
    """Connections that pass through it: its own are one to each."""
    return relay.libp2p.counters().connections - len(relay.libp2p.connected())


async def test_where_one_relay_dies_another_is_there() -> None:
    async with (
        open_libp2p_node(2, UNDIALABLE_SETTINGS) as left,
        open_libp2p_node(3, UNDIALABLE_SETTINGS) as right,
        open_libp2p_node(4) as second,
    ):
        async with open_libp2p_node(1) as first:
            await reserve(left, first, second)
            await connect_to(right, left)
        await poll_until(lambda: get_relays(left) == {second.peer})
        await poll_until(lambda: _reaches(right, left))


@pytest.mark.parametrize("key", [None, bytes(32)], ids=["open", "private"])
async def test_a_circuit_is_renewed_before_the_relay_ends_it(
    key: bytes | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "RENEWAL_FRACTION", 0.1)  # there is time left also on a busy machine
    relaying, hidden = (
        replace(SETTINGS, circuit_s_max=10, network_key=key),
        replace(UNDIALABLE_SETTINGS, network_key=key),
    )
    async with (
        open_libp2p_node(1, relaying) as relay,
        open_libp2p_node(2, hidden) as left,
        open_libp2p_node(3, hidden) as right,
    ):
        await reserve(left, relay)
        await connect_to(right, left)
        began = trio.current_time()
        while trio.current_time() - began < relaying.circuit_s_max:
            await chat(right, left, 50)
            await chat(left, right, 50)
        for station in (left, right):
            assert station.get_stimuli(PeerDisconnected) == []


async def test_a_large_blob_comes_piece_by_piece_where_little_passes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blob_fetcher, "RESUME_DELAYS_S", (0.1,) * 40)
    blob = os.urandom(400 * 1024)

    async def answer(request: bytes) -> AsyncGenerator[bytes]:
        asked = decode_request_untrusted(request)
        assert isinstance(asked, BlobRequest)
        yield blob[asked.offset :]

    narrow = replace(SETTINGS, circuit_bytes_max=256 * 1024)
    async with (
        open_libp2p_node(1, narrow) as relay,
        open_libp2p_node(2, UNDIALABLE_SETTINGS) as left,
        open_libp2p_node(3, UNDIALABLE_SETTINGS) as right,
    ):
        await reserve(left, relay)
        await connect_to(right, left)
        left.responder = answer
        with pytest.raises(Unreachable, match="more than the relay between us lets pass"):
            await fetch_all(right.network, left.peer, encode_request(BlobRequest(blob_cid_from_digest(blob))))
        pieces = blob_fetcher.stream_remote_blob(right.network, left.peer, blob_cid_from_digest(blob))
        assert b"".join([piece async for piece in pieces]) == blob
        await chat(right, left, 3)
        assert right.get_stimuli(PeerDisconnected) == []


async def ask(peer: HostilePeer, relay: Libp2pNode, message: HopMessage) -> HopMessage:
    """Sends a request to the relay, and returns its answer."""
    stream = await open_stream(await peer.dial(relay), HOP_PROTOCOL, DEADLINE_S)
    await write_message(stream, message, DEADLINE_S)
    answer = await read_message(stream, HopMessage, DEADLINE_S)
    await close_stream(stream)
    return answer


async def test_members_alone_have_places_and_strangers_may_knock() -> None:
    async with (
        open_libp2p_node(1) as relay,
        open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden,
        open_hostile_peer(3) as stranger,
    ):
        relay.non_members.add(stranger.peer)
        await reserve(hidden, relay)
        refused = await ask(stranger, relay, HopMessage(type=HopMessage.RESERVE))
        assert refused.status == Status.PERMISSION_DENIED
        granted = await ask(stranger, relay, build_hop_connect(hidden.peer))
        assert granted.status == Status.OK
        assert decode_limit(granted).is_short
        nobody = await ask(stranger, relay, build_hop_connect(stranger.peer))
        assert nobody.status == Status.NO_RESERVATION


async def test_strangers_are_reached_where_the_owner_says_so() -> None:
    generous = replace(SETTINGS, relay_for="anyone", untrusted_s_max=0.5)
    async with (
        open_libp2p_node(1, generous) as relay,
        open_hostile_peer(2) as stranger,
        open_hostile_peer(3) as other,
        open_hostile_peer(4) as visitor,
    ):
        relay.non_members |= {stranger.peer, other.peer, visitor.peer}
        assert (await ask(stranger, relay, HopMessage(type=HopMessage.RESERVE))).status == Status.OK
        await poll_until(lambda: relay.libp2p.counters().connections == 1)
        await ask(other, relay, HopMessage(type=HopMessage.RESERVE))
        await visitor.dial(relay)
        await poll_until(lambda: relay.libp2p.counters().dropped.get("stranger stayed") == 1)
        assert relay.libp2p.connected() == {stranger.peer, other.peer}


async def test_who_relays_for_nobody_does_not_speak_the_protocol() -> None:
    async with open_libp2p_node(1, replace(SETTINGS, relay_for="nobody")) as relay, open_hostile_peer(2) as peer:
        with pytest.raises(StreamBroken):
            await ask(peer, relay, HopMessage(type=HopMessage.RESERVE))


async def test_nobody_is_brought_by_a_peer_that_was_not_asked_to() -> None:
    async with open_libp2p_node(1) as station, open_hostile_peer(2) as pushy:
        stream = await open_stream(await pushy.dial(station), "/libp2p/circuit/relay/0.2.0/stop", DEADLINE_S)
        await write_message(stream, StopMessage(type=StopMessage.CONNECT), DEADLINE_S)
        assert (await read_message(stream, StopMessage, DEADLINE_S)).status == Status.PERMISSION_DENIED


def test_a_ration_without_limits_is_not_short() -> None:
    assert not decode_limit(HopMessage()).is_short
    assert decode_limit(HopMessage()).seconds == inf


async def test_a_relay_is_left_when_it_is_no_longer_needed() -> None:
    async with open_libp2p_node(1) as relay, open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden:
        await reserve(hidden, relay)
        relayed = [address for address in hidden.network.addresses() if "p2p-circuit" in address]
        assert relayed == [f"{relay.network.addresses()[0]}/p2p/{relay.peer}/p2p-circuit"]
        relay.network.drop(hidden.peer, "a test")
        await hidden.wait_until(lambda: PeerDisconnected(relay.peer) in hidden.stimuli)
        await poll_until(lambda: "p2p-circuit" not in " ".join(hidden.network.addresses()))
