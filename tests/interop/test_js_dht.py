"""Members meet in the DHT of js-libp2p: one leaves word of itself there, and the other finds it."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from contracts.libp2p_node import SETTINGS, make_node_key, open_libp2p_node, wait_until_connected
from contracts.network_contract import poll_until
from coterie_protocols.identity import PeerId
from interop.js_process import js_process

pytestmark = pytest.mark.libp2p


@asynccontextmanager
async def js_dht(folder: Path) -> AsyncGenerator[str]:
    """The address of a js-libp2p node that serves a local DHT."""
    starting = js_process(folder, "dht.js", make_node_key(9).seed.hex())
    process = await trio.to_thread.run_sync(starting.__enter__)
    try:
        told = await trio.to_thread.run_sync(process.until, lambda line: "addresses" in line)
        yield told["addresses"][0]
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(starting.__exit__, None, None, None)


async def test_members_that_know_one_js_node_find_each_other(tmp_path: Path) -> None:
    async with js_dht(tmp_path) as node:
        settings = replace(SETTINGS, public=True, ipfs_nodes=(node,))
        async with open_libp2p_node(1, settings) as here:
            here.non_members.add(PeerId(node.rpartition("/")[2]))
            await poll_until(lambda: (dht := here.libp2p.report().dht) is not None and dht.provided_age_s is not None)
            async with open_libp2p_node(2, settings) as there:
                there.non_members |= here.non_members
                await wait_until_connected(there, here)
