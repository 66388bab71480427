"""Network test nodes that run real libp2p hosts on loopback."""

import random
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import asynccontextmanager
from typing import Final

from contracts.network_contract import Station
from coterie.network.adapter import Libp2pNetwork, open_network
from coterie.network.settings import NetworkSettings
from coterie.ports.blobs import Blocks
from coterie.ports.network import PeerStore
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.stimuli import PeerConnected

SETTINGS: Final = NetworkSettings(coterie=Cid("a coterie of tests"), listen=("/ip4/127.0.0.1/tcp/0",), lead_s=0.1)


class Libp2pStation(Station):
    """A node that uses the real libp2p network."""

    libp2p: Libp2pNetwork


def key_of(number: int) -> SigningKey:
    """Return a deterministic key for node `number`."""
    return SigningKey(number.to_bytes(32, "big"))


@asynccontextmanager
async def libp2p_station(
    number: int,
    settings: NetworkSettings = SETTINGS,
    peer_store: PeerStore | None = None,
    blocks: Blocks | None = None,
    members: Callable[[], Collection[PeerId]] = tuple,
    awaited: Callable[[], Collection[PeerId]] = tuple,
) -> AsyncGenerator[Libp2pStation]:
    node = Libp2pStation()
    key, rng = key_of(number), random.Random(number)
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
    ) as network:
        node.network = node.libp2p = network
        yield node


async def connect(*nodes: Libp2pStation) -> None:
    """Give each node the addresses of all others, and wait until they are all connected."""
    for node in nodes:
        for other in nodes:
            node.network.remember(other.peer, other.network.addresses())
    for node in nodes:
        await until_connected(node, *nodes)


async def until_connected(node: Libp2pStation, *others: Libp2pStation) -> None:
    """Wait until `node` has received `PeerConnected` for all `others`."""
    expected = {other.peer for other in others if other is not node}
    await node.until(lambda: expected <= {stimulus.peer for stimulus in node.of(PeerConnected)})
