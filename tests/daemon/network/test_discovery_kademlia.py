"""Searches end at the nodes that are nearest, whoever fails on the way."""

import contextlib
from random import Random

import base58
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from libp2p.kad_dht.pb.kademlia_pb2 import Message

from coterie.network.addresses import Multiaddr, PeerInfo
from coterie.network.discovery.kademlia import (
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
from coterie.network.messaging.framing import MessageReader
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


def nodes(count: int, rng: Random) -> list[PeerInfo]:
    """Makes that many nodes, anywhere."""
    ids = [PeerId(base58.b58encode(b"\x12\x20" + rng.randbytes(32)).decode()) for _ in range(count)]
    return [PeerInfo(peer, ("/ip4/192.0.2.1/tcp/1",)) for peer in ids]


def nearest(key: bytes, among: list[PeerInfo], count: int = BUCKET_SIZE) -> list[PeerInfo]:
    """Finds the nearest nodes in the simplest way."""
    return sorted(among, key=lambda node: hash_peer_id(node.peer) ^ hash_key(key))[:count]


@pytest.mark.parametrize("dead_share", [0.0, 0.5])
def test_a_search_finds_the_nearest_nodes_that_live(dead_share: float) -> None:
    rng = Random(7)
    network = nodes(2_000, rng)
    dead = {node.peer for node in network if rng.random() < dead_share}
    tables: dict[PeerId, RoutingTable] = {}
    for one in network:
        tables[one.peer] = RoutingTable(one.peer)
        for other in rng.sample(network, 400):
            tables[one.peer].add(other)
    search = NodeLookup(KEY, rng.sample(network, 10))
    asked = 0
    while node := search.next_candidate():
        asked += 1
        if node.peer in dead:
            search.mark_failed(node.peer)
        else:
            search.mark_responded(node.peer)
            search.add_candidates(tables[node.peer].get_closest(KEY))
    found = search.get_results()
    assert asked < QUERIES_MAX
    assert len(found) == BUCKET_SIZE
    assert found[:10] == nearest(KEY, [node for node in network if node.peer not in dead], 10)


def test_a_search_ends_where_liars_invent_nodes_without_end() -> None:
    rng = Random(8)
    search = NodeLookup(KEY, nodes(1, rng))
    asked = 0
    while node := search.next_candidate():
        asked += 1
        search.mark_responded(node.peer)
        search.add_candidates(nodes(BUCKET_SIZE, rng))
    assert asked <= QUERIES_MAX


def test_who_failed_is_not_asked_again() -> None:
    (node,) = nodes(1, Random(9))
    search = NodeLookup(KEY, [node])
    assert search.next_candidate() == node
    search.mark_failed(node.peer)
    search.add_candidates([node])
    assert search.next_candidate() is None
    assert search.get_results() == []


def test_a_table_is_small_and_knows_its_neighbourhood() -> None:
    rng = Random(10)
    network = nodes(5_000, rng)
    table = RoutingTable(network[0].peer)
    for node in network:
        table.add(node)
    assert len(table) < 300
    own = base58.b58decode(network[0].peer)
    assert table.get_closest(own)[:5] == nearest(own, network[1:], 5)
    gone = table.get_closest(KEY)[0]
    table.drop(gone.peer)
    assert gone not in table.get_closest(KEY)


class Bytes:
    """A stream that gives a few bytes at a time."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    async def read(self, _: int) -> bytes:
        await trio.lowlevel.checkpoint()
        part, self._data = self._data[:3], self._data[3:]
        return part


def reader(data: bytes) -> MessageReader:
    """Over these bytes."""
    return MessageReader(Bytes(data), 1000, 1.0)


async def test_messages_survive_the_wire() -> None:
    stream = reader(encode_kad(MESSAGE) + encode_kad(KadMessage(KadKind.PING)))
    assert decode_kad_untrusted(await stream.read_frame() or b"") == MESSAGE
    assert decode_kad_untrusted(await stream.read_frame() or b"") == KadMessage(KadKind.PING)
    assert await stream.read_frame() is None


@pytest.mark.parametrize("data", [b"\xe9\x07" + bytes(1001), b"\xff\xff\xff\xff\x0f"])
async def test_what_is_too_long_is_not_read(data: bytes) -> None:
    with pytest.raises(BadMessage):
        await reader(data).read_frame()


def test_other_transports_and_odd_ids_are_passed_over() -> None:
    peer = Message.Peer(id=b"\x12\x20" + bytes(32))
    for text in ("/ip4/192.0.2.1/udp/4001/quic-v1", "/ip4/192.0.2.1/tcp/4001", "/dns4/example.org/tcp/443"):
        peer.addrs.append(Multiaddr(text).to_bytes())
    peer.addrs.append(b"\x04\x01\x02\x03\x04\x06")
    odd = [Message.Peer(id=each) for each in (b"", b"\x12", b"\x12\x20short", b"\x00\x50" + bytes(80), b"\x99\x02ab")]
    message = Message(type=Message.FIND_NODE, closerPeers=[*odd, peer])
    (found,) = decode_kad_untrusted(message.SerializeToString()).closer
    assert found.addresses == ("/ip4/192.0.2.1/tcp/4001",)


def test_nobody_makes_us_read_more_than_enough() -> None:
    crowd = [Message.Peer(id=b"\x12\x20" + number.to_bytes(32, "big")) for number in range(PEERS_MAX + 5)]
    message = Message(type=Message.FIND_NODE, closerPeers=crowd)
    assert len(decode_kad_untrusted(message.SerializeToString()).closer) == PEERS_MAX
    with pytest.raises(BadMessage):
        decode_kad_untrusted(Message(key=bytes(KEY_BYTES_MAX + 1)).SerializeToString())


@given(st.binary(max_size=200) | st.binary(max_size=8).map(lambda tail: encode_kad(MESSAGE)[2:-8] + tail))
def test_garbage(data: bytes) -> None:
    with contextlib.suppress(BadMessage):
        decode_kad_untrusted(data)
