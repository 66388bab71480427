"""Tests for the protocols that a real host offers at each trust level."""

from dataclasses import replace
from typing import Any, cast

import pytest
import trio
from libp2p.identity.identify.pb.identify_pb2 import Identify

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import SETTINGS, Libp2pNode, open_libp2p_node
from contracts.network_contract import DEADLINE_S
from coterie.node.network.host.gating import REQUIRED_TRUST, Trust, is_allowed, require_listed
from coterie.node.network.messaging.framing import StreamBroken, open_stream, read_message, reset_stream
from coterie.node.network.settings import ANYONE

pytestmark = pytest.mark.libp2p


def get_host(node: Libp2pNode) -> Any:
    """Return the node's py-libp2p host."""
    return cast(Any, node.libp2p.components).host


async def list_accepted_protocols(visitor: HostilePeer, node: Libp2pNode) -> set[str]:
    """Return the protocols that the node accepts from `visitor`."""
    connection, accepted = await visitor.dial(node), set[str]()
    for protocol in (*get_host(node).multiselect.handlers, "/nobody/knows/1"):
        try:
            stream = await open_stream(connection, protocol, DEADLINE_S)
        except StreamBroken:
            continue
        await reset_stream(stream)
        accepted.add(protocol)
    return accepted


async def request_identify(visitor: HostilePeer, node: Libp2pNode) -> Identify:
    """Return the node's response to the identify protocol."""
    stream = await open_stream(await visitor.dial(node), "/ipfs/id/1.0.0", DEADLINE_S)
    return await read_message(stream, Identify, DEADLINE_S)


async def test_non_member_may_use_only_untrusted_protocols() -> None:
    async with open_libp2p_node(1) as node, open_hostile_peer(2) as non_member:
        node.non_members.add(non_member.peer)
        registered = set(get_host(node).multiselect.handlers)
        assert "/coterie/fetch/1" in registered
        with trio.fail_after(DEADLINE_S):
            assert await list_accepted_protocols(non_member, node) == {
                protocol for protocol in registered if REQUIRED_TRUST[protocol] is Trust.UNTRUSTED
            }


async def test_member_may_use_every_protocol() -> None:
    async with open_libp2p_node(1) as node, open_hostile_peer(2) as member:
        with trio.fail_after(DEADLINE_S):
            assert await list_accepted_protocols(member, node) == set(get_host(node).multiselect.handlers)


async def test_unlisted_protocol_cannot_be_registered() -> None:
    async with open_libp2p_node(1) as node:
        with pytest.raises(KeyError, match="/coterie/back-door/1"):
            get_host(node).set_stream_handler("/coterie/back-door/1", None)


@pytest.mark.slow
async def test_identify_hides_coterie_protocols_from_non_members() -> None:
    async with open_libp2p_node(1) as node, open_hostile_peer(2) as visitor:
        to_member = await request_identify(visitor, node)
        node.non_members.add(visitor.peer)
        to_non_member = await request_identify(visitor, node)
    assert "/coterie/frames/1" in to_member.protocols
    assert not [protocol for protocol in to_non_member.protocols if "coterie" in protocol or "meshsub" in protocol]
    assert {"/ipfs/id/1.0.0", "/ipfs/ping/1.0.0"} <= set(to_non_member.protocols)
    assert not to_non_member.HasField("signedPeerRecord")


HOP, BITSWAP = "/libp2p/circuit/relay/0.2.0/hop", "/ipfs/bitswap/1.2.0"


@pytest.mark.slow
async def test_identify_lists_only_protocols_that_the_requester_may_use() -> None:
    """Otherwise every public node would send relay requests and wantlists."""
    async with open_hostile_peer(2) as non_member, open_hostile_peer(3) as reader:
        permissive = replace(SETTINGS, relay_for="anyone", blob_readers=frozenset({ANYONE}))
        one_reader = replace(SETTINGS, blob_readers=frozenset({reader.peer}))
        for settings, to_non_member, to_reader in (
            (SETTINGS, set[str](), set[str]()),
            (one_reader, set[str](), {BITSWAP}),
            (permissive, {HOP, BITSWAP}, {HOP, BITSWAP}),
        ):
            async with open_libp2p_node(1, settings) as node:
                assert {HOP, BITSWAP} <= set((await request_identify(non_member, node)).protocols), "a member"
                node.non_members |= {non_member.peer, reader.peer}
                assert {HOP, BITSWAP} & set((await request_identify(non_member, node)).protocols) == to_non_member
                assert {HOP, BITSWAP} & set((await request_identify(reader, node)).protocols) == to_reader


def test_higher_trust_levels_include_lower_ones() -> None:
    for protocol, required in REQUIRED_TRUST.items():
        require_listed(protocol)
        assert [is_allowed(protocol, trust) for trust in Trust] == [trust >= required for trust in Trust]
    assert not is_allowed("/nobody/knows/1", Trust.MEMBER)
