"""Members meet in the DHT of real Kubo nodes. On loopback that is the local one, `/ipfs/lan/kad/1.0.0`."""

import time
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from contracts.libp2p_node import SETTINGS, Libp2pNode, open_libp2p_node, wait_until_connected
from contracts.network_contract import poll_until
from coterie.app.init_and_join import init_coterie, join
from coterie.network.settings import NetworkSettings
from coterie_protocols.identity import PeerId
from interop.kubo import Kubo, kubo_node
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.libp2p


def knowing(node: Kubo) -> NetworkSettings:
    """Settings of a station that knows this Kubo node and no members."""
    return replace(SETTINGS, public=True, ipfs_nodes=(node.address,))


def has_provided(station: Libp2pNode) -> bool:
    """Has it left word of itself?"""
    report = station.libp2p.report().dht
    return report is not None and report.provided_age_s is not None


async def test_members_that_know_one_kubo_node_find_each_other(tmp_path: Path) -> None:
    with kubo_node(tmp_path / "kubo") as node:
        async with open_libp2p_node(2, knowing(node)) as here:
            here.non_members.add(PeerId(node.peer))
            await poll_until(lambda: has_provided(here))
            async with open_libp2p_node(3, knowing(node)) as there:
                there.non_members.add(PeerId(node.peer))
                began = trio.current_time()
                await wait_until_connected(there, here)
                print("found after", trio.current_time() - began)


@pytest.mark.nightly
def test_daemons_that_know_one_kubo_node_find_each_other_also_after_it_was_gone(tmp_path: Path) -> None:
    """Whenever one of them comes up, it is at another address than the other remembers."""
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
            connected(two)

            node.kill()
            one.stop()
            one.listen = "/ip4/127.0.0.3/tcp/0"
            one.start().wait_until_ready()
            node.start()
            connected(two)


def connected(daemon: DaemonProcess) -> None:
    """Waits until it has found the other one."""
    began = time.monotonic()
    until(daemon.client.status, lambda status: status["connected"] == 1, 90)
    print("found after", time.monotonic() - began)
