"""Helpers for relay tests with undialable nodes on loopback. Loopback is treated as the public internet."""

from dataclasses import replace
from math import inf
from typing import Final

import pytest

from contracts.libp2p_node import SETTINGS, Libp2pNode, wait_until_connected
from contracts.network_contract import poll_until
from coterie.node.network.reachability import monitor
from coterie.node.network.relaying import reservations, service
from coterie_protocols.identity import PeerId

UNDIALABLE_SETTINGS: Final = replace(SETTINGS, announce=("/ip4/127.0.0.1/tcp/9",))
"""Settings for a node that announces a port on which nothing listens."""


def speed_up_relaying(patch: pytest.MonkeyPatch) -> None:
    """Shorten the delays of reachability checks, relay discovery and connection upgrades; treat loopback as public.

    Replaced connections stay open, because closing one after a fixed time loses whatever a busy machine has not read.
    """
    patch.setattr(monitor, "is_on_local_network", _is_never_local)
    patch.setattr(monitor, "SETTLE_S", 0.05)
    patch.setattr(monitor, "RETRY_S", 0.5)
    patch.setattr(service, "SETTLE_S", 0.5)
    patch.setattr(service, "GRACE_S", inf)
    for module in (monitor, reservations, service):
        patch.setattr(module, "POLL_INTERVAL_S", 0.05)


def _is_never_local(*_: object) -> bool:
    return False


def get_relays(node: Libp2pNode) -> set[PeerId]:
    """Return the relays through which the node is reachable."""
    relay = node.libp2p.report().relay
    return {PeerId(peer) for peer in relay.relays} if relay else set()


def get_relayed_peers(node: Libp2pNode) -> set[PeerId]:
    """Return the peers that the node reaches only through a relay."""
    relay = node.libp2p.report().relay
    return {PeerId(peer) for peer in relay.peers} if relay else set()


async def reserve(node: Libp2pNode, *relays: Libp2pNode) -> None:
    """Connect the node to the relays and wait until it has a reservation on each."""
    for relay in relays:
        node.network.keep_connected(relay.peer, relay.network.addresses())
    await wait_until_connected(node, *relays)
    await poll_until(lambda: get_relays(node) == {relay.peer for relay in relays})


async def connect_to(node: Libp2pNode, other: Libp2pNode) -> None:
    """Give `node` the addresses of `other`, and wait until both report the connection."""
    node.network.keep_connected(other.peer, other.network.addresses())
    await wait_until_connected(node, other)
    await wait_until_connected(other, node)
