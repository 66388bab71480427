"""Tests for private networks with Kubo, with the same key, a different key and no key."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

import pytest
import trio
from libp2p.peer.id import ID

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import SETTINGS, open_libp2p_node
from contracts.network_contract import poll_until
from coterie.node.network.addresses import Multiaddr
from coterie.node.network.connections.dialer import format_root_cause
from coterie.settings.settings_file import read_network_key
from coterie_protocols.stimuli import PeerConnected
from interop.kubo import Kubo, kubo_node

pytestmark = [pytest.mark.system, pytest.mark.libp2p]

KEY, OTHER_KEY = "0123456789abcdef" * 4, "fedcba9876543210" * 4
KEY_MISMATCH: Final = "another network key"


def write_key(directory: Path, digits: str) -> bytes:
    """Write a swarm.key file and return the parsed key."""
    (directory / "swarm.key").write_text(f"/key/swarm/psk/1.0.0/\n/base16/\n{digits}\n")
    return read_network_key(directory / "swarm.key")


@pytest.fixture
async def kubo(tmp_path: Path) -> AsyncGenerator[Kubo]:
    """Yield a Kubo node in a private network."""
    with kubo_node(tmp_path / "kubo") as node:
        write_key(node.repo, KEY)
        node.kill()
        await trio.to_thread.run_sync(node.start)
        yield node


@asynccontextmanager
async def open_host(key: bytes | None) -> AsyncGenerator[HostilePeer]:
    """Yield a py-libp2p host with the given network key."""
    async with open_hostile_peer(2, replace(SETTINGS, network_key=key)) as host:
        yield host


async def get_dial_error(host: HostilePeer, node: Kubo) -> str:
    """Dial the node, expecting a failure, and return the reason."""
    with trio.fail_after(20), pytest.raises(Exception) as caught:
        await host.swarm.dial_addr(Multiaddr(node.address.split("/p2p/")[0]), ID.from_base58(node.peer))
    return format_root_cause(caught.value)


async def test_same_key_connects_in_both_directions(kubo: Kubo, tmp_path: Path) -> None:
    settings = replace(SETTINGS, network_key=write_key(tmp_path, KEY))
    async with open_libp2p_node(1, settings) as local, open_host(settings.network_key) as host:
        with trio.fail_after(20):
            await host.swarm.dial_addr(Multiaddr(kubo.address.split("/p2p/")[0]), ID.from_base58(kubo.peer))
        address = f"{local.network.addresses()[0]}/p2p/{local.peer}"
        await trio.to_thread.run_sync(kubo.connect, address)
        await local.wait_until(lambda: bool(local.get_stimuli(PeerConnected)))


async def test_different_or_missing_key_fails_in_both_directions(kubo: Kubo, tmp_path: Path) -> None:
    async with open_host(write_key(tmp_path, OTHER_KEY)) as other, open_host(None) as keyless:
        assert "network key" in await get_dial_error(other, kubo)
        await get_dial_error(keyless, kubo)
    async with open_libp2p_node(1, replace(SETTINGS, network_key=write_key(tmp_path, OTHER_KEY))) as local:
        address = f"{local.network.addresses()[0]}/p2p/{local.peer}"
        with pytest.raises(OSError, match="failed to negotiate security protocol"):
            await trio.to_thread.run_sync(kubo.connect, address)
        assert local.get_stimuli(PeerConnected) == []
        await poll_until(lambda: local.libp2p.counters().dropped.get(KEY_MISMATCH, 0) >= 1)
