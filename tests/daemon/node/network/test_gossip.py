"""Tests that heartbeats reach every member and are forwarded only when the mesh is incomplete."""

from typing import Any

import pytest
from libp2p.peer.id import ID

from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import poll_until
from coterie_protocols.effects import Aliases
from coterie_protocols.stimuli import GossipReceived
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Announcement, hash_connected_members

pytestmark = [pytest.mark.slow, pytest.mark.libp2p]


def make_heartbeat(*members: Libp2pNode) -> bytes:
    """Return the announcement of a daemon whose connected members are `members`."""
    connected_hash = hash_connected_members(node.peer for node in members) if members else b""
    return encode_message(
        Announcement(1, 1, "one", (), 1, False, (), (), (), bytes(32), (), connected_hash=connected_hash)
    )


async def wait_for_mesh(*nodes: Libp2pNode) -> None:
    """Wait until each node has at least two peers in its gossip mesh."""
    for node in nodes:
        gossip: Any = node.libp2p.components.gossip
        await poll_until(lambda gossip=gossip: len(gossip.router.mesh.get(gossip.get_publish_topics()[0], ())) >= 2)


def record_messages(node: Libp2pNode) -> list[tuple[str, str]]:
    """Return a list that records (neighbor, author) for each message that the node receives."""
    pubsub: Any = node.libp2p.components.gossip.pubsub
    received: list[tuple[str, str]] = []
    push = pubsub.push_msg

    async def noted(neighbor: ID, message: Any) -> None:
        received.append((neighbor.to_base58(), ID(message.from_id).to_base58()))
        await push(neighbor, message)

    pubsub.push_msg = noted
    return received


async def test_heartbeats_are_not_forwarded_in_a_full_mesh() -> None:
    async with open_libp2p_node(1) as a, open_libp2p_node(2) as b, open_libp2p_node(3) as c:
        await connect(a, b, c)
        await wait_for_mesh(a, b, c)
        received = [record_messages(node) for node in (b, c)]

        def passed_on() -> bool:
            return any(author == a.peer != neighbor for messages in received for neighbor, author in messages)

        heartbeat = make_heartbeat(a, b, c)
        a.network.broadcast(heartbeat)
        for node in (b, c):
            await node.wait_until(lambda node=node: GossipReceived(a.peer, heartbeat) in node.stimuli)
        b.network.broadcast(b"after it")
        await c.wait_until(lambda: GossipReceived(b.peer, b"after it") in c.stimuli)
        assert not passed_on()
        a.network.broadcast(make_heartbeat())  # Older releases send no connected-members hash.
        await poll_until(passed_on)


async def test_heartbeat_is_forwarded_to_indirectly_connected_members() -> None:
    async with open_libp2p_node(1) as a, open_libp2p_node(2) as b, open_libp2p_node(3) as c:
        await connect(a, b)
        await connect(b, c)
        await wait_for_mesh(b)
        a.network.broadcast(make_heartbeat(a, b))
        await c.wait_until(lambda: GossipReceived(a.peer, make_heartbeat(a, b)) in c.stimuli)


async def test_announcements_reach_only_members_that_share_an_alias() -> None:
    async with open_libp2p_node(1) as a, open_libp2p_node(2) as b, open_libp2p_node(3) as c:
        await connect(a, b, c)
        await wait_for_mesh(a, b, c)
        by_id = SETTINGS.coterie
        a.libp2p.use_aliases(Aliases(("new",), ("new", by_id)))
        b.libp2p.use_aliases(Aliases(("new", by_id), ("new", by_id)))  # While c runs an older release.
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
