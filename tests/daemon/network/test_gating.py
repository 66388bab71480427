"""A stranger, a neighbour and a member each speak other protocols with us: asked of a real host, one by one."""

from dataclasses import replace
from typing import Any, cast

import pytest
import trio
from libp2p.identity.identify.pb.identify_pb2 import Identify

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import SETTINGS, Libp2pNode, open_libp2p_node
from contracts.network_contract import DEADLINE_S
from coterie.network.host.gating import REQUIRED_TRUST, Trust, is_allowed, require_listed
from coterie.network.messaging.framing import StreamBroken, open_stream, read_message, reset_stream
from coterie.network.settings import ANYONE

pytestmark = pytest.mark.libp2p


def host_of(station: Libp2pNode) -> Any:
    """The library's host under a station."""
    return cast(Any, station.libp2p.components).host


async def open_to(visitor: HostilePeer, station: Libp2pNode) -> set[str]:
    """The protocols of the station that agree to speak with the visitor."""
    connection, found = await visitor.dial(station), set[str]()
    for protocol in (*host_of(station).multiselect.handlers, "/nobody/knows/1"):
        try:
            stream = await open_stream(connection, protocol, DEADLINE_S)
        except StreamBroken:
            continue
        await reset_stream(stream)
        found.add(protocol)
    return found


async def identified(visitor: HostilePeer, station: Libp2pNode) -> Identify:
    """Asks the station by `identify` who it is."""
    stream = await open_stream(await visitor.dial(station), "/ipfs/id/1.0.0", DEADLINE_S)
    return await read_message(stream, Identify, DEADLINE_S)


async def test_a_stranger_gets_what_the_table_says_and_nothing_else() -> None:
    async with open_libp2p_node(1) as station, open_hostile_peer(2) as stranger:
        station.non_members.add(stranger.peer)
        spoken = set(host_of(station).multiselect.handlers)
        assert "/coterie/fetch/1" in spoken
        with trio.fail_after(DEADLINE_S):
            assert await open_to(stranger, station) == {
                each for each in spoken if REQUIRED_TRUST[each] is Trust.UNTRUSTED
            }


async def test_a_member_may_speak_everything() -> None:
    async with open_libp2p_node(1) as station, open_hostile_peer(2) as member:
        with trio.fail_after(DEADLINE_S):
            assert await open_to(member, station) == set(host_of(station).multiselect.handlers)


async def test_nothing_can_be_registered_that_the_table_does_not_have() -> None:
    async with open_libp2p_node(1) as station:
        with pytest.raises(KeyError, match="/coterie/back-door/1"):
            host_of(station).set_stream_handler("/coterie/back-door/1", None)


async def test_identify_tells_strangers_nothing_of_the_coterie() -> None:
    async with open_libp2p_node(1) as station, open_hostile_peer(2) as visitor:
        to_member = await identified(visitor, station)
        station.non_members.add(visitor.peer)
        to_stranger = await identified(visitor, station)
    assert "/coterie/frames/1" in to_member.protocols
    assert not [protocol for protocol in to_stranger.protocols if "coterie" in protocol or "meshsub" in protocol]
    assert {"/ipfs/id/1.0.0", "/ipfs/ping/1.0.0"} <= set(to_stranger.protocols)
    assert not to_stranger.HasField("signedPeerRecord")


HOP, BITSWAP = "/libp2p/circuit/relay/0.2.0/hop", "/ipfs/bitswap/1.2.0"


async def test_identify_offers_what_we_would_do() -> None:
    """Else every node of the network would ask us to relay for it, and tell us what it wants."""
    async with open_hostile_peer(2) as stranger, open_hostile_peer(3) as reader:
        kind = replace(SETTINGS, relay_for="anyone", blob_readers=frozenset({ANYONE}))
        chosen = replace(SETTINGS, blob_readers=frozenset({reader.peer}))
        for settings, to_stranger, to_reader in (
            (SETTINGS, set[str](), set[str]()),
            (chosen, set[str](), {BITSWAP}),
            (kind, {HOP, BITSWAP}, {HOP, BITSWAP}),
        ):
            async with open_libp2p_node(1, settings) as station:
                assert {HOP, BITSWAP} <= set((await identified(stranger, station)).protocols), "a member"
                station.non_members |= {stranger.peer, reader.peer}
                assert {HOP, BITSWAP} & set((await identified(stranger, station)).protocols) == to_stranger
                assert {HOP, BITSWAP} & set((await identified(reader, station)).protocols) == to_reader


def test_each_line_of_the_table_opens_to_those_above_as_well() -> None:
    for protocol, least in REQUIRED_TRUST.items():
        require_listed(protocol)
        assert [is_allowed(protocol, trust) for trust in Trust] == [trust >= least for trust in Trust]
    assert not is_allowed("/nobody/knows/1", Trust.MEMBER)
