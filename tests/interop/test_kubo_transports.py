"""Tests for transports other than plain TCP against Kubo, dialing in both directions."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio
from libp2p.host.ping import PingService
from libp2p.peer.id import ID

from contracts.hostile_peer import open_hostile_peer
from contracts.libp2p_node import SETTINGS, open_libp2p_node
from contracts.network_contract import DEADLINE_S
from coterie.node.network.addresses import Multiaddr
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import PeerConnected
from interop.kubo import kubo_node

pytestmark = pytest.mark.libp2p


@pytest.mark.system
@pytest.mark.parametrize("listen", ["/ip4/127.0.0.1/tcp/0/ws"])
async def test_each_side_dials_the_other(listen: str, tmp_path: Path) -> None:
    with kubo_node(tmp_path / "kubo", swarm=[listen]) as kubo:
        async with open_hostile_peer(2) as host:
            with trio.fail_after(DEADLINE_S):
                await host.swarm.dial_addr(Multiaddr(kubo.address.split("/p2p/")[0]), ID.from_base58(kubo.peer))
                await PingService(host.host).ping(ID.from_base58(kubo.peer), 3)
        async with open_libp2p_node(1, replace(SETTINGS, listen=(listen,))) as node:
            address = f"{node.network.addresses()[0]}/p2p/{node.peer}"
            await trio.to_thread.run_sync(kubo.connect, address)
            await node.wait_until(lambda: node.get_stimuli(PeerConnected) == [PeerConnected(PeerId(kubo.peer))])
