"""Tests for identify, ping and gossip with js-libp2p, as a member and as a non-member."""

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
from coterie.node.network.messaging.gossip import derive_topic
from coterie_protocols.stimuli import GossipReceived, PeerConnected
from interop.js_process import JsProcess, js_process

pytestmark = [pytest.mark.system, pytest.mark.libp2p]


@asynccontextmanager
async def js_node(directory: Path) -> AsyncGenerator[tuple[JsProcess, Any]]:
    """Yield a js-libp2p node subscribed to the coterie's topic, and its peer ID and addresses."""
    starting = js_process(directory, "greet.js", make_node_key(9).seed.hex(), derive_topic(SETTINGS.coterie))
    process = await trio.to_thread.run_sync(starting.__enter__)
    try:
        yield process, await read_line_with(process, "addresses")
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(starting.__exit__, None, None, None)


async def read_line_with(process: JsProcess, key: str) -> Any:
    """Return the node's next output line that contains `key`."""

    def has_it(line: Any) -> bool:
        return key in line

    return await trio.to_thread.run_sync(process.until, has_it)


async def measure_ping_ms(local: Libp2pNode, peer: str) -> int:
    """Return the round-trip time of a libp2p ping."""
    with trio.fail_after(DEADLINE_S):
        return (await PingService(cast(Any, local.libp2p.components).host).ping(ID.from_base58(peer)))[0]


async def test_inbound_connection_from_a_js_member(tmp_path: Path) -> None:
    async with open_libp2p_node(1) as local, js_node(tmp_path) as (node, js_info):
        node.say(json.dumps({"dial": local.network.addresses()[0]}))
        protocols = (await read_line_with(node, "protocols"))["protocols"]
        assert {"/coterie/frames/1", "/ipfs/ping/1.0.0", "/meshsub/1.1.0"} <= set(protocols)
        assert (await read_line_with(node, "ping_ms"))["ping_ms"] >= 0
        assert await measure_ping_ms(local, js_info["peer"]) >= 0

        assert (await read_line_with(node, "subscriber"))["subscriber"] == local.peer
        await local.wait_until(lambda: local.get_stimuli(PeerConnected) == [PeerConnected(js_info["peer"])])
        node.say(json.dumps({"publish": "good morning"}))
        await local.wait_until(
            lambda: local.get_stimuli(GossipReceived) == [GossipReceived(js_info["peer"], b"good morning")]
        )
        local.network.broadcast(b"bad")  # The JavaScript node's validator rejects this message.
        local.network.broadcast(b"good evening")
        assert (await read_line_with(node, "text"))["text"] == "good evening"


async def test_outbound_connection_to_a_js_member(tmp_path: Path) -> None:
    async with open_libp2p_node(1) as local, js_node(tmp_path) as (node, js_info):
        local.network.keep_connected(js_info["peer"], js_info["addresses"])
        await local.wait_until(lambda: local.get_stimuli(PeerConnected) == [PeerConnected(js_info["peer"])])
        assert await measure_ping_ms(local, js_info["peer"]) >= 0
        assert (await read_line_with(node, "subscriber"))["subscriber"] == local.peer
        local.network.broadcast(b"good evening")
        assert (await read_line_with(node, "text"))["text"] == "good evening"


async def test_non_member_gets_identify_and_ping_but_no_gossip(tmp_path: Path) -> None:
    async with open_libp2p_node(1) as local, js_node(tmp_path) as (node, js_info):
        local.non_members.add(js_info["peer"])
        node.say(json.dumps({"dial": local.network.addresses()[0]}))
        assert "/ipfs/ping/1.0.0" in (await read_line_with(node, "protocols"))["protocols"]
        assert (await read_line_with(node, "ping_ms"))["ping_ms"] >= 0
        assert not node.has_reported("subscriber")
        local.non_members.clear()
        local.network.broadcast(b"good evening")
        assert (await read_line_with(node, "subscriber"))["subscriber"] == local.peer
        assert (await read_line_with(node, "text"))["text"] == "good evening"
