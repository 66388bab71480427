"""Private networks with a real Kubo: the same key, another one, and none."""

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
from coterie.network.addresses import Multiaddr
from coterie.network.connections.dialer import format_root_cause
from coterie.settings.settings_file import read_network_key
from coterie_protocols.stimuli import PeerConnected
from interop.kubo import Kubo, kubo_node

pytestmark = pytest.mark.libp2p

KEY, OTHER_KEY = "0123456789abcdef" * 4, "fedcba9876543210" * 4
HAS_ANOTHER: Final = "another network key"


def write_key(folder: Path, digits: str) -> bytes:
    """A swarm.key, and what we read in it."""
    (folder / "swarm.key").write_text(f"/key/swarm/psk/1.0.0/\n/base16/\n{digits}\n")
    return read_network_key(folder / "swarm.key")


@pytest.fixture
async def kubo(tmp_path: Path) -> AsyncGenerator[Kubo]:
    """A node in a private network."""
    with kubo_node(tmp_path / "kubo") as node:
        write_key(node.repo, KEY)
        node.kill()
        await trio.to_thread.run_sync(node.start)
        yield node


@asynccontextmanager
async def visitor(key: bytes | None) -> AsyncGenerator[HostilePeer]:
    """A host of ours with this key."""
    async with open_hostile_peer(2, replace(SETTINGS, network_key=key)) as host:
        yield host


async def refusal(host: HostilePeer, node: Kubo) -> str:
    """Dials the node in vain, and returns the reason."""
    with trio.fail_after(20), pytest.raises(Exception) as caught:
        await host.swarm.dial_addr(Multiaddr(node.address.split("/p2p/")[0]), ID.from_base58(node.peer))
    return format_root_cause(caught.value)


async def test_with_the_same_key_each_reaches_the_other(kubo: Kubo, tmp_path: Path) -> None:
    settings = replace(SETTINGS, network_key=write_key(tmp_path, KEY))
    async with open_libp2p_node(1, settings) as station, visitor(settings.network_key) as host:
        with trio.fail_after(20):
            await host.swarm.dial_addr(Multiaddr(kubo.address.split("/p2p/")[0]), ID.from_base58(kubo.peer))
        address = f"{station.network.addresses()[0]}/p2p/{station.peer}"
        await trio.to_thread.run_sync(kubo.connect, address)
        await station.wait_until(lambda: bool(station.get_stimuli(PeerConnected)))


async def test_without_it_neither_gets_a_word_out_of_the_other(kubo: Kubo, tmp_path: Path) -> None:
    async with visitor(write_key(tmp_path, OTHER_KEY)) as other, visitor(None) as keyless:
        assert "network key" in await refusal(other, kubo)
        await refusal(keyless, kubo)
    async with open_libp2p_node(1, replace(SETTINGS, network_key=write_key(tmp_path, OTHER_KEY))) as station:
        address = f"{station.network.addresses()[0]}/p2p/{station.peer}"
        with pytest.raises(OSError, match="ConnectToPeer"):
            await trio.to_thread.run_sync(kubo.connect, address)
        assert station.get_stimuli(PeerConnected) == []
        await poll_until(lambda: station.libp2p.counters().dropped.get(HAS_ANOTHER, 0) >= 1)
