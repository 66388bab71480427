"""Tests for relaying between Kubo nodes with `relay_for: anyone`."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio

from contracts.libp2p_node import SETTINGS, Libp2pNode, open_libp2p_node
from contracts.network_contract import poll_until
from coterie_protocols.identity import PeerId
from interop.kubo import kubo_node

pytestmark = pytest.mark.libp2p


@pytest.mark.system
async def test_kubo_nodes_connect_through_the_relay(tmp_path: Path) -> None:
    async with open_libp2p_node(1, replace(SETTINGS, relay_for="anyone")) as relay:
        address = f"{relay.network.addresses()[0]}/p2p/{relay.peer}"
        hidden = {
            "Internal": {"Libp2pForceReachability": "private"},
            "Swarm": {"RelayClient": {"Enabled": True, "StaticRelays": [address]}},
        }
        with kubo_node(tmp_path / "hidden", config=hidden) as target, kubo_node(tmp_path / "caller") as caller:
            relay.non_members |= {PeerId(target.peer), PeerId(caller.peer)}
            await poll_until(lambda: count_reservations(relay) == 1)
            await trio.to_thread.run_sync(caller.connect, f"{address}/p2p-circuit/p2p/{target.peer}")
            assert target.peer in await trio.to_thread.run_sync(caller.peers)


def count_reservations(relay: Libp2pNode) -> int | None:
    """Return the number of peers that hold a reservation on the relay."""
    report = relay.libp2p.report().relay
    return report.serving if report else None
