"""Tests for two members behind NATs whose only public peer is a Kubo node with a limited relay."""

from collections.abc import Generator
from pathlib import Path
from typing import Final

import pytest

from interop.kubo import Kubo, kubo_node
from namespaces.lab import Lab, require_lab
from namespaces.scattered import NamespaceCluster, peer_of, wait_until_all_connected
from namespaces.test_nat import relayed, runs_afar
from support.real_daemon import until

pytestmark = [pytest.mark.daemons, pytest.mark.nightly]

CIRCUIT_S: Final = 10
"""Kubo's default is two minutes."""
PUBLIC_NETWORKS: Final = ("203.0.113.0/24", "198.51.100.0/24")


@pytest.fixture
def kubo_and_members(tmp_path: Path) -> Generator[tuple[Kubo, NamespaceCluster]]:
    """Yield a running Kubo relay and an empty cluster."""
    require_lab()
    relaying = {
        "Internal": {"Libp2pForceReachability": "public"},
        "Swarm": {"RelayService": {"Enabled": True, "ConnectionDurationLimit": f"{CIRCUIT_S}s"}},
    }
    with Lab() as lab:
        members = NamespaceCluster(lab, tmp_path)
        machine = members.public_machine("kubo")
        listen = f"/ip4/{machine.address}/tcp/4001"
        with kubo_node(
            tmp_path / "kubo", swarm=(listen,), reaches=PUBLIC_NETWORKS, config=relaying, wrapped_in=machine.prefix
        ) as node:
            try:
                yield node, members
            finally:
                members.end()


def test_members_run_jobs_through_a_limited_public_relay(
    kubo_and_members: tuple[Kubo, NamespaceCluster], tmp_path: Path
) -> None:
    node, members = kubo_and_members
    near = members.at_home("near", public_network=True, ipfs_nodes=[node.address])
    near.wait_until_ready()
    until(near.client.status, lambda status: any("p2p-circuit" in address for address in status["addresses"]), 30.0)
    far = members.at_home("far", "symmetric", labels=["far"], public_network=True, ipfs_nodes=[node.address])
    wait_until_all_connected(near, far)
    assert relayed(near) == [peer_of(far)]
    runs_afar(near, tmp_path, seconds=2 * CIRCUIT_S)
    assert relayed(near) == [peer_of(far)]
