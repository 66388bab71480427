"""Network test nodes that run real libp2p hosts on loopback."""

import random
from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from typing import Final

from contracts.network_contract import NetworkNode
from coterie.node.network.adapter import Libp2pNetwork, open_network
from coterie.node.network.settings import NetworkSettings
from coterie.node.ports.blobs import Blocks
from coterie.node.ports.network import KnownPeer, PeerStore
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.stimuli import PeerConnected

SETTINGS: Final = NetworkSettings(coterie=Cid("a coterie of tests"), listen=("/ip4/127.0.0.1/tcp/0",), head_start_s=0.1)


class Libp2pNode(NetworkNode):
    """A node that uses the real libp2p network."""

    libp2p: Libp2pNetwork


class MemoryPeerStore:
    """In-memory storage for the address book."""

    def __init__(self) -> None:
        self.peers: dict[PeerId, KnownPeer] = {}

    def save_peers(self, updated: Sequence[KnownPeer], deleted: Sequence[PeerId] = ()) -> None:
        self.peers |= {entry.peer: entry for entry in updated}
        for peer in deleted:
            del self.peers[peer]

    def load_peers(self) -> tuple[KnownPeer, ...]:
        return tuple(self.peers.values())


def make_node_key(number: int) -> SigningKey:
    """Return a deterministic key for node `number`."""
    return SigningKey(number.to_bytes(32, "big"))


@asynccontextmanager
async def open_libp2p_node(
    number: int,
    settings: NetworkSettings = SETTINGS,
    peer_store: PeerStore | None = None,
    blocks: Blocks | None = None,
    members: Callable[[], Collection[PeerId]] = tuple,
    awaited: Callable[[], Collection[PeerId]] = tuple,
    may_read_all: Callable[[PeerId], bool] | None = None,
) -> AsyncGenerator[Libp2pNode]:
    node = Libp2pNode()
    key, rng = make_node_key(number), random.Random(number)
    async with open_network(
        key,
        settings,
        node.deliver,
        node.serve,
        node.is_member,
        rng,
        members,
        peer_store,
        blocks,
        awaited,
        may_read_all,
    ) as network:
        node.network = node.libp2p = network
        yield node


async def connect(*nodes: Libp2pNode) -> None:
    """Give each node the addresses of all others, and wait until they are all connected."""
    for node in nodes:
        for other in nodes:
            node.network.keep_connected(other.peer, other.network.addresses())
    for node in nodes:
        await wait_until_connected(node, *nodes)


async def wait_until_connected(node: Libp2pNode, *others: Libp2pNode) -> None:
    """Wait until `node` has received `PeerConnected` for all `others`."""
    expected = {other.peer for other in others if other is not node}
    await node.wait_until(lambda: expected <= {stimulus.peer for stimulus in node.get_stimuli(PeerConnected)})
