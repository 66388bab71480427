"""Tests for member discovery through Kubo's DHT, which on loopback is `/ipfs/lan/kad/1.0.0`."""

import time
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from contracts.libp2p_node import SETTINGS, Libp2pNode, open_libp2p_node, wait_until_connected
from contracts.network_contract import poll_until
from coterie.app.init_and_join import init_coterie, join
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.identity import PeerId
from interop.kubo import Kubo, kubo_node
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.libp2p


def make_settings(node: Kubo) -> NetworkSettings:
    """Return settings that list one Kubo node and no members."""
    return replace(SETTINGS, public=True, ipfs_nodes=(node.address,))


def has_provided(member: Libp2pNode) -> bool:
    """Return whether the member has published a provider record."""
    report = member.libp2p.report().dht
    return report is not None and report.provided_age_s is not None


@pytest.mark.system
async def test_members_discover_each_other_through_a_kubo_node(tmp_path: Path) -> None:
    with kubo_node(tmp_path / "kubo") as node:
        async with open_libp2p_node(2, make_settings(node)) as local:
            local.non_members.add(PeerId(node.peer))
            await poll_until(lambda: has_provided(local))
            async with open_libp2p_node(3, make_settings(node)) as remote:
                remote.non_members.add(PeerId(node.peer))
                started_at = trio.current_time()
                await wait_until_connected(remote, local)
                print("found after", trio.current_time() - started_at)


@pytest.mark.nightly
def test_daemons_rediscover_each_other_after_kubo_restarts(tmp_path: Path) -> None:
    """The first daemon restarts at a new address each time, so the stored address never works."""
    init_coterie(tmp_path / "one", "pair")
    with kubo_node(tmp_path / "kubo") as node:
        one, two = (
            DaemonProcess(tmp_path / name, settings={"public_network": True, "ipfs_nodes": [node.address]})
            for name in ("one", "two")
        )
        with kill_on_exit(one, two):
            one.start().wait_until_ready()
            token = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
            join(tmp_path / "two", token, "two", (), 2)
            one.stop()
            one.listen = "/ip4/127.0.0.2/tcp/0"
            one.start().wait_until_ready()
            two.start().wait_until_ready()
            wait_until_peer_connected(two)

            node.kill()
            one.stop()
            one.listen = "/ip4/127.0.0.3/tcp/0"
            one.start().wait_until_ready()
            node.start()
            wait_until_peer_connected(two)


@pytest.mark.daemons
def test_a_node_in_bootstrap_connects_daemons_without_the_public_network(tmp_path: Path) -> None:
    init_coterie(tmp_path / "one", "pair")
    with kubo_node(tmp_path / "kubo") as node:
        settings = {"public_network": False, "bootstrap": [node.address]}
        one, two = (DaemonProcess(tmp_path / name, settings=settings) for name in ("one", "two"))
        with kill_on_exit(one, two):
            one.start().wait_until_ready()
            join(tmp_path / "two", one.run_command("invite").stdout.strip(), "two", (), 2)
            one.stop()
            one.listen = "/ip4/127.0.0.2/tcp/0"  # the invitation's address no longer works
            one.start().wait_until_ready()
            two.start().wait_until_ready()
            wait_until_peer_connected(one)


def wait_until_peer_connected(daemon: DaemonProcess) -> None:
    """Wait until the daemon is connected to the other member."""
    started_at = time.monotonic()
    until(daemon.client.status, lambda status: status["connected"] == 1, 90)
    print("found after", time.monotonic() - started_at)
