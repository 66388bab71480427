"""A cable is cut, a laptop moves: real daemons notice within seconds, and are back as soon as they can."""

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
    """Networks that are gone afterwards."""
    require_lab()
    with Lab() as made:
        yield made


def connected(daemon: DaemonProcess, count: int, within_s: float) -> float:
    """Returns the seconds until so many others are connected."""
    began = time.monotonic()
    until(daemon.client.status, lambda status: status["connected"] == count, within_s)
    return time.monotonic() - began


def start(folder: Path, office: Machine, laptop: Machine) -> tuple[DaemonProcess, DaemonProcess]:
    """Two members, connected."""
    init_coterie(folder / "office", "pair")
    one = DaemonProcess(folder / "office", LISTEN, office.prefix, settings=QUIET)
    two = DaemonProcess(folder / "laptop", LISTEN, laptop.prefix, settings=QUIET)
    one.start().wait_until_ready()
    token = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
    join(folder / "laptop", token, "laptop", (), 2)
    two.start().wait_until_ready()
    for daemon in (one, two):
        connected(daemon, 1, 20)
    return one, two


def test_a_cut_cable_is_noticed_and_so_is_its_end(lab: Lab, tmp_path: Path) -> None:
    home = lab.switch("home", "192.168.7.0/24")
    office, laptop = lab.machine("office", home), lab.machine("laptop", home)
    with kill_on_exit(*(pair := start(tmp_path, office, laptop))):
        laptop.unplug()
        noticed_s = max(connected(daemon, 0, 20) for daemon in pair)
        time.sleep(20)
        laptop.plug()
        back_s = max(connected(daemon, 1, 15) for daemon in pair)
        print(f"noticed after {noticed_s:.1f} s, back after {back_s:.1f} s")


@pytest.mark.nightly
def test_a_laptop_that_moves_is_back_at_once(lab: Lab, tmp_path: Path) -> None:
    """It gets another address in another network, as from one Wi-Fi to the next; the other peer stays where it is."""
    internet, home = lab.switch("internet", "198.51.100.0/24"), lab.switch("home", "192.168.7.0/24")
    office = lab.machine("office", internet)
    lab.router("box", outside=internet, inside=home)
    laptop = lab.machine("laptop", home)
    with kill_on_exit(*(pair := start(tmp_path, office, laptop))):
        old = f"{laptop.address}/24"
        laptop.run("ip", "address", "delete", old, "dev", "eth0")
        noticed_s = connected(pair[1], 0, 5)
        laptop.run("ip", "address", "add", "192.168.7.99/24", "dev", "eth0")
        laptop.run("ip", "route", "replace", "default", "via", str(home.gateway))
        back_s = max(connected(daemon, 1, 10) for daemon in reversed(pair))
        print(f"noticed after {noticed_s:.1f} s, back after {back_s:.1f} s")
        addresses = pair[0].client.members()["members"]
        assert len(addresses) == 2
