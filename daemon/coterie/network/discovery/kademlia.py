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

from coterie.network.addresses import FoundPeer, Multiaddr
from coterie.network.messaging.framing import encode_message
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from google.protobuf.internal.containers import RepeatedCompositeFieldContainer

WIDTH: Final = 20
"""The bucket size and replication factor (`k` in the paper)."""
ASKED_MAX: Final = 100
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


def place_of(key: bytes) -> int:
    """Return the keyspace position of a CID's multihash or a binary peer ID."""
    return int.from_bytes(hashlib.sha256(key).digest(), "big")


@lru_cache(maxsize=4096)
def place_of_peer(peer: PeerId) -> int:
    """Return the keyspace position of a node."""
    return place_of(base58.b58decode(peer))


class NodeSearch:
    """The state of an iterative lookup, which queries the closest known nodes until no closer ones are found."""

    def __init__(self, key: bytes, nodes: Iterable[FoundPeer]) -> None:
        self._place = place_of(key)
        self._known: dict[PeerId, FoundPeer] = {}
        self._asked: set[PeerId] = set()
        self._answered: set[PeerId] = set()
        self._failed: set[PeerId] = set()
        self.learn(nodes)

    def learn(self, nodes: Iterable[FoundPeer]) -> None:
        """Add reported nodes. Nodes that are already known keep their addresses."""
        for node in nodes:
            if node.peer not in self._failed:
                self._known.setdefault(node.peer, node)

    def next(self) -> FoundPeer | None:
        """Return the next node to query and mark it as queried, or None if there is none at the moment."""
        if len(self._asked) < ASKED_MAX:
            for node in self._nearest():
                if node.peer not in self._asked:
                    self._asked.add(node.peer)
                    return node
        return None

    def answered(self, peer: PeerId) -> None:
        self._answered.add(peer)

    def failed(self, peer: PeerId) -> None:
        """Exclude a node that did not respond from the rest of the lookup."""
        self._failed.add(peer)
        del self._known[peer]

    def found(self) -> list[FoundPeer]:
        """Return the closest nodes that responded, closest first."""
        return [node for node in self._nearest() if node.peer in self._answered]

    def _nearest(self) -> list[FoundPeer]:
        return sorted(self._known.values(), key=lambda node: place_of_peer(node.peer) ^ self._place)[:WIDTH]


class Table:
    """The nodes that have responded, in k-buckets of `BUCKET_SIZE` nodes per doubling of distance."""

    def __init__(self, local_peer: PeerId) -> None:
        self._own = local_peer
        self._buckets: dict[int, dict[PeerId, FoundPeer]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._buckets.values()))

    def add(self, node: FoundPeer) -> None:
        """Add a node unless its bucket is full. Long-lived nodes are preferred because they tend to stay online."""
        bucket = self._buckets.setdefault(self._distance(node.peer).bit_length(), {})
        if node.addresses and node.peer != self._own and (node.peer in bucket or len(bucket) < WIDTH):
            bucket[node.peer] = node

    def drop(self, peer: PeerId) -> None:
        """Remove a node that did not respond."""
        self._buckets.get(self._distance(peer).bit_length(), {}).pop(peer, None)

    def nearest(self, key: bytes) -> list[FoundPeer]:
        """Return the `BUCKET_SIZE` nodes closest to `key`, closest first."""
        target = place_of(key)
        nodes = (node for bucket in self._buckets.values() for node in bucket.values())
        return sorted(nodes, key=lambda node: place_of_peer(node.peer) ^ target)[:WIDTH]

    def _distance(self, peer: PeerId) -> int:
        return place_of_peer(peer) ^ place_of_peer(self._own)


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
    closer: tuple[FoundPeer, ...] = ()
    providers: tuple[FoundPeer, ...] = ()


def encode_kad(message: KadMessage) -> bytes:
    """Encode `message` with its length prefix."""
    closer, providers = (list(map(_peer, peers)) for peers in (message.closer, message.providers))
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
    return KadMessage(kind, message.key, _found(message.closerPeers), _found(message.providerPeers))


@lru_cache(maxsize=CACHED_MAX)
def _peer(info: FoundPeer) -> Message.Peer:
    addresses = [Multiaddr(address).to_bytes() for address in info.addresses]
    return Message.Peer(id=base58.b58decode(info.peer), addrs=addresses)


def _found(peers: "RepeatedCompositeFieldContainer[Message.Peer]") -> tuple[FoundPeer, ...]:
    decoded = (_found_untrusted(peer) for peer in islice(peers, PEERS_MAX))
    return tuple(info for info in decoded if info is not None)


def _found_untrusted(peer: Message.Peer) -> FoundPeer | None:
    """Decode a peer entry. Return None unless its ID is an identity or SHA-256 multihash."""
    code, length = peer.id[:2] if len(peer.id) > 2 else (-1, 0)
    if code not in (0x00, 0x12) or length != len(peer.id) - 2 or length > 64:
        return None
    return FoundPeer(PeerId(base58.b58encode(peer.id).decode()), tuple(_texts(islice(peer.addrs, ADDRESSES_READ_MAX))))


def _texts(addresses: Iterable[bytes]) -> Iterable[str]:
    """Yield the TCP addresses. Others are skipped unparsed, because some take 0.5 ms each to decode."""
    for address in addresses:
        over_tcp = (address[:1], address[5:6]) == (_IP4, _TCP) or (address[:1], address[17:18]) == (_IP6, _TCP)
        if over_tcp and (text := _text(address)):
            yield text


@lru_cache(maxsize=CACHED_MAX)
def _text(address: bytes) -> str:
    """Return the multiaddr as a string, or an empty string if it is invalid."""
    with suppress(Exception):  # multiaddr raises many unrelated types.
        return str(Multiaddr(address))
    return ""
