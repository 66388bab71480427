"""Signs of life reach everybody: once where all are connected to all, and over others where they are not."""

from typing import Any

import pytest
from libp2p.peer.id import ID

from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import poll_until
from coterie_protocols.effects import Aliases
from coterie_protocols.stimuli import GossipReceived
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Announcement, hash_connected_members

pytestmark = pytest.mark.libp2p


def sign_of_life(*company: Libp2pNode) -> bytes:
    """Makes the announcement of a daemon that is connected to the rest of the company."""
    told = hash_connected_members(station.peer for station in company) if company else b""
    return encode_message(Announcement(1, 1, "one", (), 1, False, (), (), (), bytes(32), (), connected_hash=told))


async def meshed(*stations: Libp2pNode) -> None:
    """Waits until all that are connected pass messages on to each other."""
    for station in stations:
        gossip: Any = station.libp2p.components.gossip
        await poll_until(lambda gossip=gossip: len(gossip.router.mesh.get(gossip.get_publish_topics()[0], ())) >= 2)


def copies(station: Libp2pNode) -> list[tuple[str, str]]:
    """Notes (neighbour, author) of each message that arrives from now on."""
    pubsub: Any = station.libp2p.components.gossip.pubsub
    came: list[tuple[str, str]] = []
    push = pubsub.push_msg

    async def noted(neighbour: ID, message: Any) -> None:
        came.append((neighbour.to_base58(), ID(message.from_id).to_base58()))
        await push(neighbour, message)

    pubsub.push_msg = noted
    return came


async def test_in_a_full_mesh_nobody_passes_signs_of_life_on() -> None:
    async with open_libp2p_node(1) as a, open_libp2p_node(2) as b, open_libp2p_node(3) as c:
        await connect(a, b, c)
        await meshed(a, b, c)
        came = [copies(station) for station in (b, c)]

        def passed_on() -> bool:
            return any(author == a.peer != neighbour for each in came for neighbour, author in each)

        said = sign_of_life(a, b, c)
        a.network.broadcast(said)
        for station in (b, c):
            await station.wait_until(lambda station=station: GossipReceived(a.peer, said) in station.stimuli)
        b.network.broadcast(b"after it")
        await c.wait_until(lambda: GossipReceived(b.peer, b"after it") in c.stimuli)
        assert not passed_on()
        a.network.broadcast(sign_of_life())  # older releases do not tell their company
        await poll_until(passed_on)


async def test_who_is_connected_to_others_alone_hears_it_from_them() -> None:
    async with open_libp2p_node(1) as a, open_libp2p_node(2) as b, open_libp2p_node(3) as c:
        await connect(a, b)
        await connect(b, c)
        await meshed(b)
        a.network.broadcast(sign_of_life(a, b))
        await c.wait_until(lambda: GossipReceived(a.peer, sign_of_life(a, b)) in c.stimuli)


async def test_under_another_alias_those_hear_us_who_use_it_too() -> None:
    async with open_libp2p_node(1) as a, open_libp2p_node(2) as b, open_libp2p_node(3) as c:
        await connect(a, b, c)
        await meshed(a, b, c)
        by_id = SETTINGS.coterie
        a.libp2p.use_aliases(Aliases(("new",), ("new", by_id)))
        b.libp2p.use_aliases(Aliases(("new", by_id), ("new", by_id)))  # as long as c has an older release
        a.network.broadcast(b"for who knows")
        b.network.broadcast(b"for all")
        await a.wait_until(lambda: GossipReceived(b.peer, b"for all") in a.stimuli)
        await b.wait_until(lambda: GossipReceived(a.peer, b"for who knows") in b.stimuli)
        await c.wait_until(lambda: GossipReceived(b.peer, b"for all") in c.stimuli)
        assert GossipReceived(a.peer, b"for who knows") not in c.stimuli
        b.libp2p.use_aliases(Aliases(("newer",), ("newer",)))
        a.libp2p.use_aliases(Aliases(("newer",), ("newer", "new")))
        b.network.broadcast(b"again")
        await a.wait_until(lambda: GossipReceived(b.peer, b"again") in a.stimuli)
