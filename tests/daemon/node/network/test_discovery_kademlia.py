"""Tests for Kademlia lookups, the routing table and the wire format."""

import contextlib
from random import Random

import base58
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from libp2p.kad_dht.pb.kademlia_pb2 import Message

from coterie.node.network.addresses import Multiaddr, PeerInfo
from coterie.node.network.discovery.kademlia import (
    BUCKET_SIZE,
    KEY_BYTES_MAX,
    PEERS_MAX,
    QUERIES_MAX,
    KadKind,
    KadMessage,
    NodeLookup,
    RoutingTable,
    decode_kad_untrusted,
    encode_kad,
    hash_key,
    hash_peer_id,
)
from coterie.node.network.messaging.framing import MessageReader
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

KEY = b"\x12\x20" + bytes(32)

RSA = PeerId("QmNnooDu7bfjPFoTZYxMNLWUQJyrVwtbZg5gBMjTezGAJN")
ED25519 = PeerId("12D3KooWKnDdG3iXw9eTFijk3EWSunZcFi54Zka4wmtqtt6rPxc8")
MESSAGE = KadMessage(
    KadKind.GET_PROVIDERS,
    b"\x12\x20" + bytes(32),
    closer=(PeerInfo(RSA, ("/ip4/192.0.2.1/tcp/4001", "/ip6/2001:db8::1/tcp/1")),),
    providers=(PeerInfo(ED25519, (f"/ip4/192.0.2.1/tcp/4001/p2p/{RSA}/p2p-circuit",)), PeerInfo(RSA, ())),
)


def make_nodes(count: int, rng: Random) -> list[PeerInfo]:
    """Return `count` nodes with random peer IDs."""
    ids = [PeerId(base58.b58encode(b"\x12\x20" + rng.randbytes(32)).decode()) for _ in range(count)]
    return [PeerInfo(peer, ("/ip4/192.0.2.1/tcp/1",)) for peer in ids]


def find_nearest(key: bytes, among: list[PeerInfo], count: int = BUCKET_SIZE) -> list[PeerInfo]:
    """Find the nearest nodes by brute force."""
    return sorted(among, key=lambda node: hash_peer_id(node.peer) ^ hash_key(key))[:count]


@pytest.mark.slow
@pytest.mark.parametrize("dead_share", [0.0, 0.5])
def test_lookup_finds_the_nearest_live_nodes(dead_share: float) -> None:
    rng = Random(7)
    network = make_nodes(2_000, rng)
    dead = {node.peer for node in network if rng.random() < dead_share}
    tables: dict[PeerId, RoutingTable] = {}
    for owner in network:
        tables[owner.peer] = RoutingTable(owner.peer)
        for other in rng.sample(network, 400):
            tables[owner.peer].add(other)
    lookup = NodeLookup(KEY, rng.sample(network, 10))
    query_count = 0
    while node := lookup.next_candidate():
        query_count += 1
        if node.peer in dead:
            lookup.mark_failed(node.peer)
        else:
            lookup.mark_responded(node.peer)
            lookup.add_candidates(tables[node.peer].get_closest(KEY))
    results = lookup.get_results()
    assert query_count < QUERIES_MAX
    assert len(results) == BUCKET_SIZE
    assert results[:10] == find_nearest(KEY, [node for node in network if node.peer not in dead], 10)


def test_lookup_terminates_when_peers_return_endless_new_nodes() -> None:
    rng = Random(8)
    lookup = NodeLookup(KEY, make_nodes(1, rng))
    query_count = 0
    while node := lookup.next_candidate():
        query_count += 1
        lookup.mark_responded(node.peer)
        lookup.add_candidates(make_nodes(BUCKET_SIZE, rng))
    assert query_count <= QUERIES_MAX


def test_failed_node_is_not_queried_again() -> None:
    (node,) = make_nodes(1, Random(9))
    lookup = NodeLookup(KEY, [node])
    assert lookup.next_candidate() == node
    lookup.mark_failed(node.peer)
    lookup.add_candidates([node])
    assert lookup.next_candidate() is None
    assert lookup.get_results() == []


def test_routing_table_is_bounded_and_keeps_the_nearest_nodes() -> None:
    rng = Random(10)
    network = make_nodes(5_000, rng)
    table = RoutingTable(network[0].peer)
    for node in network:
        table.add(node)
    assert len(table) < 300
    local_key = base58.b58decode(network[0].peer)
    assert table.get_closest(local_key)[:5] == find_nearest(local_key, network[1:], 5)
    dropped = table.get_closest(KEY)[0]
    table.drop(dropped.peer)
    assert dropped not in table.get_closest(KEY)


class FakeStream:
    """A stream that returns three bytes per read."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    async def read(self, _: int) -> bytes:
        await trio.lowlevel.checkpoint()
        part, self._data = self._data[:3], self._data[3:]
        return part


def make_reader(data: bytes) -> MessageReader:
    return MessageReader(FakeStream(data), 1000, 1.0)


async def test_messages_round_trip() -> None:
    stream = make_reader(encode_kad(MESSAGE) + encode_kad(KadMessage(KadKind.PING)))
    assert decode_kad_untrusted(await stream.read_frame() or b"") == MESSAGE
    assert decode_kad_untrusted(await stream.read_frame() or b"") == KadMessage(KadKind.PING)
    assert await stream.read_frame() is None


@pytest.mark.parametrize("data", [b"\xe9\x07" + bytes(1001), b"\xff\xff\xff\xff\x0f"])
async def test_oversized_message_is_rejected(data: bytes) -> None:
    with pytest.raises(BadMessage):
        await make_reader(data).read_frame()


def test_unsupported_transports_and_invalid_peer_ids_are_skipped() -> None:
    peer = Message.Peer(id=b"\x12\x20" + bytes(32))
    for text in ("/ip4/192.0.2.1/udp/4001/quic-v1", "/ip4/192.0.2.1/tcp/4001", "/dns4/example.org/tcp/443"):
        peer.addrs.append(Multiaddr(text).to_bytes())
    peer.addrs.append(b"\x04\x01\x02\x03\x04\x06")
    invalid = [
        Message.Peer(id=peer_id) for peer_id in (b"", b"\x12", b"\x12\x20short", b"\x00\x50" + bytes(80), b"\x99\x02ab")
    ]
    message = Message(type=Message.FIND_NODE, closerPeers=[*invalid, peer])
    (decoded,) = decode_kad_untrusted(message.SerializeToString()).closer
    assert decoded.addresses == ("/ip4/192.0.2.1/tcp/4001",)


def test_peer_count_and_key_size_are_limited() -> None:
    peers = [Message.Peer(id=b"\x12\x20" + number.to_bytes(32, "big")) for number in range(PEERS_MAX + 5)]
    message = Message(type=Message.FIND_NODE, closerPeers=peers)
    assert len(decode_kad_untrusted(message.SerializeToString()).closer) == PEERS_MAX
    with pytest.raises(BadMessage):
        decode_kad_untrusted(Message(key=bytes(KEY_BYTES_MAX + 1)).SerializeToString())


@given(st.binary(max_size=200) | st.binary(max_size=8).map(lambda tail: encode_kad(MESSAGE)[2:-8] + tail))
def test_garbage_raises_only_bad_message(data: bytes) -> None:
    with contextlib.suppress(BadMessage):
        decode_kad_untrusted(data)
