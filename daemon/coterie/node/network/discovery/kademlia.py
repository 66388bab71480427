"""Kademlia routing and messages. Performs no I/O and reads no clock.

Distance is the XOR of SHA-256 hashes. Requests and responses share one format, a length-prefixed protobuf. See
github.com/libp2p/specs, kad-dht/README.md, and Maymounkov and Mazières, "Kademlia", 2002.
"""

import hashlib
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from itertools import islice
from typing import TYPE_CHECKING, Final, cast

import base58
from google.protobuf.message import DecodeError
from libp2p.kad_dht.pb.kademlia_pb2 import Message

from coterie.node.network.addresses import Multiaddr, PeerInfo
from coterie.node.network.messaging.framing import encode_message
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from google.protobuf.internal.containers import RepeatedCompositeFieldContainer

BUCKET_SIZE: Final = 20
"""The bucket size and replication factor (`k` in the paper)."""
QUERIES_MAX: Final = 100
"""The maximum number of nodes queried per lookup. A network of a million nodes needs about 40."""

MESSAGE_BYTES_MAX: Final = 256 * 1024
KEY_BYTES_MAX: Final = 128
PEERS_MAX: Final = 20
"""The maximum number of peers read from each of the two lists in a response."""
ADDRESSES_READ_MAX: Final = 32
"""The maximum number of addresses read per peer. Kubo lists many unsupported addresses before the usable ones."""
CACHED_MAX: Final = 2048
"""The size of the conversion caches. The same nodes recur often, and each conversion takes about 0.3 ms."""
_IP4, _IP6, _TCP = b"\x04", b"\x29", b"\x06"
"""Protocol codes from protocols.csv in github.com/multiformats/multiaddr."""


def hash_key(key: bytes) -> int:
    """Return the keyspace position of a CID's multihash or a binary peer ID."""
    return int.from_bytes(hashlib.sha256(key).digest(), "big")


@lru_cache(maxsize=4096)
def hash_peer_id(peer: PeerId) -> int:
    """Return the keyspace position of a node."""
    return hash_key(base58.b58decode(peer))


class NodeLookup:
    """The state of an iterative lookup, which queries the closest known nodes until no closer ones are found."""

    def __init__(self, key: bytes, nodes: Iterable[PeerInfo]) -> None:
        self._target = hash_key(key)
        self._candidates: dict[PeerId, PeerInfo] = {}
        self._queried: set[PeerId] = set()
        self._responded: set[PeerId] = set()
        self._failed: set[PeerId] = set()
        self.add_candidates(nodes)

    def add_candidates(self, nodes: Iterable[PeerInfo]) -> None:
        """Add reported nodes. Nodes that are already known keep their addresses."""
        for node in nodes:
            if node.peer not in self._failed:
                self._candidates.setdefault(node.peer, node)

    def next_candidate(self) -> PeerInfo | None:
        """Return the next node to query and mark it as queried, or None if there is none at the moment."""
        if len(self._queried) < QUERIES_MAX:
            for node in self._get_closest():
                if node.peer not in self._queried:
                    self._queried.add(node.peer)
                    return node
        return None

    def mark_responded(self, peer: PeerId) -> None:
        self._responded.add(peer)

    def mark_failed(self, peer: PeerId) -> None:
        """Exclude a node that did not respond from the rest of the lookup."""
        self._failed.add(peer)
        del self._candidates[peer]

    def get_results(self) -> list[PeerInfo]:
        """Return the closest nodes that responded, closest first."""
        return [node for node in self._get_closest() if node.peer in self._responded]

    def _get_closest(self) -> list[PeerInfo]:
        return sorted(self._candidates.values(), key=lambda node: hash_peer_id(node.peer) ^ self._target)[:BUCKET_SIZE]


class RoutingTable:
    """The nodes that have responded, in k-buckets of `BUCKET_SIZE` nodes per doubling of distance."""

    def __init__(self, local_peer: PeerId) -> None:
        self._peer_id = local_peer
        self._buckets: dict[int, dict[PeerId, PeerInfo]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._buckets.values()))

    def add(self, node: PeerInfo) -> None:
        """Add a node unless its bucket is full. Long-lived nodes are preferred because they tend to stay online."""
        bucket = self._buckets.setdefault(self._get_distance(node.peer).bit_length(), {})
        if node.addresses and node.peer != self._peer_id and (node.peer in bucket or len(bucket) < BUCKET_SIZE):
            bucket[node.peer] = node

    def drop(self, peer: PeerId) -> None:
        """Remove a node that did not respond."""
        self._buckets.get(self._get_distance(peer).bit_length(), {}).pop(peer, None)

    def get_closest(self, key: bytes) -> list[PeerInfo]:
        """Return the `BUCKET_SIZE` nodes closest to `key`, closest first."""
        target = hash_key(key)
        nodes = (node for bucket in self._buckets.values() for node in bucket.values())
        return sorted(nodes, key=lambda node: hash_peer_id(node.peer) ^ target)[:BUCKET_SIZE]

    def _get_distance(self, peer: PeerId) -> int:
        return hash_peer_id(peer) ^ hash_peer_id(self._peer_id)


class KadKind(IntEnum):
    """The Kademlia message types."""

    PUT_VALUE = 0
    GET_VALUE = 1
    ADD_PROVIDER = 2
    GET_PROVIDERS = 3
    FIND_NODE = 4
    PING = 5


@dataclass(frozen=True, slots=True)
class KadMessage:
    """A Kademlia message. `key` is a CID's multihash or a binary peer ID; `closer` lists nodes closer to it."""

    kind: KadKind
    key: bytes = b""
    closer: tuple[PeerInfo, ...] = ()
    providers: tuple[PeerInfo, ...] = ()


def encode_kad(message: KadMessage) -> bytes:
    """Encode `message` with its length prefix."""
    closer, providers = (list(map(_encode_peer, peers)) for peers in (message.closer, message.providers))
    kind = cast(Message.MessageType, int(message.kind))
    return encode_message(Message(type=kind, key=message.key, closerPeers=closer, providerPeers=providers))


def decode_kad_untrusted(data: bytes) -> KadMessage:
    """Decode a message without its length prefix. Raise BadMessage if it is malformed."""
    message = Message()
    try:
        message.ParseFromString(data)
        kind = KadKind(message.type)
    except (DecodeError, ValueError) as error:
        raise BadMessage(f"invalid DHT message: {error}") from None
    if len(message.key) > KEY_BYTES_MAX:
        raise BadMessage("the key is too long")
    return KadMessage(kind, message.key, _decode_peers(message.closerPeers), _decode_peers(message.providerPeers))


@lru_cache(maxsize=CACHED_MAX)
def _encode_peer(info: PeerInfo) -> Message.Peer:
    addresses = [Multiaddr(address).to_bytes() for address in info.addresses]
    return Message.Peer(id=base58.b58decode(info.peer), addrs=addresses)


def _decode_peers(peers: "RepeatedCompositeFieldContainer[Message.Peer]") -> tuple[PeerInfo, ...]:
    decoded = (_decode_peer_untrusted(peer) for peer in islice(peers, PEERS_MAX))
    return tuple(info for info in decoded if info is not None)


def _decode_peer_untrusted(peer: Message.Peer) -> PeerInfo | None:
    """Decode a peer entry. Return None unless its ID is an identity or SHA-256 multihash."""
    code, length = peer.id[:2] if len(peer.id) > 2 else (-1, 0)
    if code not in (0x00, 0x12) or length != len(peer.id) - 2 or length > 64:
        return None
    return PeerInfo(
        PeerId(base58.b58encode(peer.id).decode()), tuple(_decode_tcp_addresses(islice(peer.addrs, ADDRESSES_READ_MAX)))
    )


def _decode_tcp_addresses(addresses: Iterable[bytes]) -> Iterable[str]:
    """Yield the TCP addresses. Others are skipped unparsed, because some take 0.5 ms each to decode."""
    for address in addresses:
        over_tcp = (address[:1], address[5:6]) == (_IP4, _TCP) or (address[:1], address[17:18]) == (_IP6, _TCP)
        if over_tcp and (text := _decode_multiaddr(address)):
            yield text


@lru_cache(maxsize=CACHED_MAX)
def _decode_multiaddr(address: bytes) -> str:
    """Return the multiaddr as a string, or an empty string if it is invalid."""
    with suppress(Exception):  # multiaddr raises many unrelated types.
        return str(Multiaddr(address))
    return ""
