"""js-libp2p and our hosts: identify, ping and gossip both ways, for a member and for a stranger."""

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from libp2p.host.ping import PingService
from libp2p.peer.id import ID

from contracts.libp2p_node import SETTINGS, Libp2pNode, make_node_key, open_libp2p_node
from contracts.network_contract import DEADLINE_S
from coterie.network.messaging.gossip import derive_topic
from coterie_protocols.stimuli import GossipReceived, PeerConnected
from interop.js_process import JsProcess, js_process

pytestmark = pytest.mark.libp2p


@asynccontextmanager
async def js_node(folder: Path) -> AsyncGenerator[tuple[JsProcess, Any]]:
    """A js-libp2p node on our topic, and what it says of itself."""
    starting = js_process(folder, "greet.js", make_node_key(9).seed.hex(), derive_topic(SETTINGS.coterie))
    process = await trio.to_thread.run_sync(starting.__enter__)
    try:
        yield process, await told(process, "addresses")
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(starting.__exit__, None, None, None)


async def told(process: JsProcess, key: str) -> Any:
    """The next line of the node that has a key."""

    def has_it(line: Any) -> bool:
        return key in line

    return await trio.to_thread.run_sync(process.until, has_it)


async def ping_ms(station: Libp2pNode, peer: str) -> int:
    """A round trip by libp2p's own protocol."""
    with trio.fail_after(DEADLINE_S):
        return (await PingService(cast(Any, station.libp2p.components).host).ping(ID.from_base58(peer)))[0]


async def test_a_member_that_dials_us(tmp_path: Path) -> None:
    async with open_libp2p_node(1) as station, js_node(tmp_path) as (node, itself):
        node.say(json.dumps({"dial": station.network.addresses()[0]}))
        protocols = (await told(node, "protocols"))["protocols"]
        assert {"/coterie/frames/1", "/ipfs/ping/1.0.0", "/meshsub/1.1.0"} <= set(protocols)
        assert (await told(node, "ping_ms"))["ping_ms"] >= 0
        assert await ping_ms(station, itself["peer"]) >= 0

        assert (await told(node, "subscriber"))["subscriber"] == station.peer
        await station.wait_until(lambda: station.get_stimuli(PeerConnected) == [PeerConnected(itself["peer"])])
        node.say(json.dumps({"publish": "good morning"}))
        await station.wait_until(
            lambda: station.get_stimuli(GossipReceived) == [GossipReceived(itself["peer"], b"good morning")]
        )
        station.network.broadcast(b"bad")  # refused by the validator of the node
        station.network.broadcast(b"good evening")
        assert (await told(node, "text"))["text"] == "good evening"


async def test_a_member_that_we_dial(tmp_path: Path) -> None:
    async with open_libp2p_node(1) as station, js_node(tmp_path) as (node, itself):
        station.network.keep_connected(itself["peer"], itself["addresses"])
        await station.wait_until(lambda: station.get_stimuli(PeerConnected) == [PeerConnected(itself["peer"])])
        assert await ping_ms(station, itself["peer"]) >= 0
        assert (await told(node, "subscriber"))["subscriber"] == station.peer
        station.network.broadcast(b"good evening")
        assert (await told(node, "text"))["text"] == "good evening"


async def test_a_stranger_gets_identify_and_ping_and_gossip_once_it_is_a_member(tmp_path: Path) -> None:
    async with open_libp2p_node(1) as station, js_node(tmp_path) as (node, itself):
        station.non_members.add(itself["peer"])
        node.say(json.dumps({"dial": station.network.addresses()[0]}))
        assert "/ipfs/ping/1.0.0" in (await told(node, "protocols"))["protocols"]
        assert (await told(node, "ping_ms"))["ping_ms"] >= 0
        assert not node.has_said("subscriber")
        station.non_members.clear()
        station.network.broadcast(b"good evening")
        assert (await told(node, "subscriber"))["subscriber"] == station.peer
        assert (await told(node, "text"))["text"] == "good evening"
