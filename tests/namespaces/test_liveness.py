"""Tests that real daemons quickly detect a link failure or an address change, and reconnect."""

import time
from collections.abc import Generator
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from namespaces.lab import Lab, Machine, require_lab
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons
LISTEN = "/ip4/0.0.0.0/tcp/7411"
QUIET = {"port_mapping": False, "local_discovery": False, "public_network": False}


@pytest.fixture
def lab() -> Generator[Lab]:
    """Yield an empty lab."""
    require_lab()
    with Lab() as network_lab:
        yield network_lab


def wait_for_connections(daemon: DaemonProcess, count: int, within_s: float) -> float:
    """Wait until exactly `count` members are connected, and return the elapsed seconds."""
    started_at = time.monotonic()
    until(daemon.client.status, lambda status: status["connected"] == count, within_s)
    return time.monotonic() - started_at


def start_pair(directory: Path, office: Machine, laptop: Machine) -> tuple[DaemonProcess, DaemonProcess]:
    """Start two members and wait until they are connected."""
    init_coterie(directory / "office", "pair")
    one = DaemonProcess(directory / "office", LISTEN, office.prefix, settings=QUIET)
    two = DaemonProcess(directory / "laptop", LISTEN, laptop.prefix, settings=QUIET)
    one.start().wait_until_ready()
    token = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
    join(directory / "laptop", token, "laptop", (), 2)
    two.start().wait_until_ready()
    for daemon in (one, two):
        wait_for_connections(daemon, 1, 20)
    return one, two


def test_link_failure_and_recovery_are_detected(lab: Lab, tmp_path: Path) -> None:
    home = lab.switch("home", "192.168.7.0/24")
    office, laptop = lab.machine("office", home), lab.machine("laptop", home)
    with kill_on_exit(*(pair := start_pair(tmp_path, office, laptop))):
        laptop.unplug()
        detected_s = max(wait_for_connections(daemon, 0, 20) for daemon in pair)
        time.sleep(20)
        laptop.plug()
        reconnected_s = max(wait_for_connections(daemon, 1, 15) for daemon in pair)
        print(f"detected after {detected_s:.1f} s, reconnected after {reconnected_s:.1f} s")


@pytest.mark.nightly
def test_peer_reconnects_quickly_after_an_address_change(lab: Lab, tmp_path: Path) -> None:
    """The laptop gets a new address, as when it switches Wi-Fi networks. The other peer keeps its address."""
    internet, home = lab.switch("internet", "198.51.100.0/24"), lab.switch("home", "192.168.7.0/24")
    office = lab.machine("office", internet)
    lab.router("box", outside=internet, inside=home)
    laptop = lab.machine("laptop", home)
    with kill_on_exit(*(pair := start_pair(tmp_path, office, laptop))):
        old = f"{laptop.address}/24"
        laptop.run("ip", "address", "delete", old, "dev", "eth0")
        detected_s = wait_for_connections(pair[1], 0, 5)
        laptop.run("ip", "address", "add", "192.168.7.99/24", "dev", "eth0")
        laptop.run("ip", "route", "replace", "default", "via", str(home.gateway))
        reconnected_s = max(wait_for_connections(daemon, 1, 10) for daemon in reversed(pair))
        print(f"detected after {detected_s:.1f} s, reconnected after {reconnected_s:.1f} s")
        addresses = pair[0].client.members()["members"]
        assert len(addresses) == 2
