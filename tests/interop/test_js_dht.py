"""Tests for member discovery through a js-libp2p DHT node."""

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
async def js_dht(directory: Path) -> AsyncGenerator[str]:
    """Run a js-libp2p node that serves a local DHT, and yield its address."""
    starting = js_process(directory, "dht.js", make_node_key(9).seed.hex())
    process = await trio.to_thread.run_sync(starting.__enter__)
    try:
        line_with_addresses = await trio.to_thread.run_sync(process.until, lambda line: "addresses" in line)
        yield line_with_addresses["addresses"][0]
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(starting.__exit__, None, None, None)


@pytest.mark.system
async def test_members_discover_each_other_through_a_js_node(tmp_path: Path) -> None:
    async with js_dht(tmp_path) as node:
        settings = replace(SETTINGS, public=True, ipfs_nodes=(node,))
        async with open_libp2p_node(1, settings) as local:
            local.non_members.add(PeerId(node.rpartition("/")[2]))
            await poll_until(lambda: (dht := local.libp2p.report().dht) is not None and dht.provided_age_s is not None)
            async with open_libp2p_node(2, settings) as remote:
                remote.non_members |= local.non_members
                await wait_until_connected(remote, local)
