"""Helpers for relay tests with undialable nodes on loopback. Loopback is treated as the public internet."""

from dataclasses import replace
from typing import Final

import pytest

from contracts.libp2p_station import SETTINGS, Libp2pStation, until_connected
from contracts.network_contract import eventually
from coterie.network.reachability import own_reachability
from coterie.network.relaying import relaying, reserving
from coterie_protocols.identity import PeerId

HIDDEN: Final = replace(SETTINGS, announce=("/ip4/127.0.0.1/tcp/9",))
"""Settings for a node that announces a port on which nothing listens."""


def quicken(patch: pytest.MonkeyPatch) -> None:
    """Shorten the delays of reachability checks, relay discovery and connection upgrades; treat loopback as public."""
    patch.setattr(own_reachability, "is_near", _nothing_is_near)
    patch.setattr(own_reachability, "SETTLE_S", 0.05)
    patch.setattr(relaying, "SETTLE_S", 0.5)
    patch.setattr(relaying, "GRACE_S", 0.2)
    for module in (own_reachability, reserving, relaying):
        patch.setattr(module, "LOOK_INTERVAL_S", 0.05)


def _nothing_is_near(*_: object) -> bool:
    return False


def relays_of(node: Libp2pStation) -> set[PeerId]:
    """Return the relays through which the node is reachable."""
    relay = node.libp2p.report().relay
    return {PeerId(peer) for peer in relay.relays} if relay else set()


def relayed_to(node: Libp2pStation) -> set[PeerId]:
    """Return the peers that the node reaches only through a relay."""
    relay = node.libp2p.report().relay
    return {PeerId(peer) for peer in relay.peers} if relay else set()


async def reserve(node: Libp2pStation, *relays: Libp2pStation) -> None:
    """Connect the node to the relays and wait until it has a reservation on each."""
    for relay in relays:
        node.network.remember(relay.peer, relay.network.addresses())
    await until_connected(node, *relays)
    await eventually(lambda: relays_of(node) == {relay.peer for relay in relays})


async def meet(node: Libp2pStation, other: Libp2pStation) -> None:
    """Give `node` the addresses of `other`, and wait until both report the connection."""
    node.network.remember(other.peer, other.network.addresses())
    await until_connected(node, other)
    await until_connected(other, node)
