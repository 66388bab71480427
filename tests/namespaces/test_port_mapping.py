"""A port is forwarded by a real router, for each protocol, and a daemon behind it is found from outside."""

import subprocess
import sys
import time
from collections.abc import Generator
from dataclasses import dataclass
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from namespaces.lab import Lab, Machine, require_lab
from namespaces.mapping_router import INTERNET, mapping_router, require_miniupnpd
from support.real_daemon import DaemonProcess, kill_on_exit, until

MAP = """
import sys, trio
from random import Random
from coterie.network.connections.network_changes import default_gateway
from coterie.network.reachability.port_mapping.forwarding import all_mappers
from coterie.network.settings import NetworkSettings
from coterie_protocols.encoding import Cid

async def main():
    mappers = all_mappers(default_gateway(), NetworkSettings(coterie=Cid("")), Random(sys.argv[1]), b"secret")
    mapper = next(each for each in mappers if each.protocol == sys.argv[1])
    forwarded = await mapper.forward(7000, 7002, 60)
    print(forwarded.host, forwarded.outside_port, flush=True)
    sys.stdin.read()
    await mapper.end(forwarded)

trio.run(main)
"""
KEEP = """
import trio
from random import Random
from coterie.network.own_addresses import OwnAddresses
from coterie.network.reachability.port_mapping.forwarding import PortForwarding, all_mappers
from coterie.network.settings import NetworkSettings
from coterie_protocols.encoding import Cid

settings = NetworkSettings(coterie=Cid(""), mapping_lifetime_s=8)
rng = Random(1)
addresses = OwnAddresses(list, ())
part = PortForwarding(
    settings, addresses, lambda: ["/ip4/0.0.0.0/tcp/7000"], rng, lambda it: all_mappers(it, settings, rng, b"secret")
)
trio.run(part.run)
"""
LISTEN = """
import socket
server = socket.create_server(("0.0.0.0", 7000))
print("listening", flush=True)
server.accept()[0].sendall(b"inside")
"""
ASK = """
import socket, sys
with socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=5) as connection:
    print(connection.recv(100).decode())
"""

FORWARDED_BY_HAND = """
table ip by_hand {
    chain prerouting {
        type nat hook prerouting priority dstnat;
        iifname "wan" tcp dport 7411 dnat to 192.168.1.2
    }
}
"""
INVITATION = {"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0}


@dataclass(frozen=True, slots=True)
class Place:
    """Two machines at home behind a router, and somebody on the internet."""

    laptop: Machine
    desktop: Machine
    stranger: Machine
    router: Machine


@pytest.fixture
def place() -> Generator[Place]:
    require_lab()
    require_miniupnpd()
    with Lab() as lab:
        internet, home = lab.switch("internet", INTERNET), lab.switch("home", "192.168.1.0/24")
        router = lab.router("box", outside=internet, inside=home)
        yield Place(
            lab.machine("laptop", home), lab.machine("desktop", home), lab.machine("stranger", internet), router
        )


def run_until_told(machine: Machine, program: str, *arguments: str) -> "tuple[subprocess.Popen[str], str]":
    """A Python program there, and the first line that it prints."""
    command = [*machine.prefix, sys.executable, "-c", program, *arguments]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    return process, process.stdout.readline().strip()


@pytest.mark.parametrize("protocol", ["PCP", "NAT-PMP", "UPnP"])
def test_each_protocol_lets_others_in(place: Place, protocol: str, tmp_path: Path) -> None:
    with mapping_router(place.router, tmp_path) as router:
        server, _ = run_until_told(place.laptop, LISTEN)
        mapper, told = run_until_told(place.laptop, MAP, protocol)
        assert told == f"{place.router.address} 7002"
        assert place.stranger.run(sys.executable, "-c", ASK, *told.split()).strip() == "inside"
        server.communicate(timeout=5)
        second, told = run_until_told(place.desktop, MAP, protocol)
        assert told != f"{place.router.address} 7002"
        assert len(router.ports()) == 2, "each has a port of its own"
        mapper.communicate("", timeout=10)
        second.communicate("", timeout=10)
        assert router.ports() == set()


def test_a_port_stays_open_while_it_is_renewed_and_no_longer(place: Place, tmp_path: Path) -> None:
    with mapping_router(place.router, tmp_path) as router:
        keeper = subprocess.Popen([*place.laptop.prefix, sys.executable, "-c", KEEP])
        try:
            until(router.ports, lambda ports: ports == {7000}, 20.0)
            began = time.monotonic()
            while time.monotonic() < began + 2 * 8:  # the router closes what nobody renews after 8 s
                assert router.ports() == {7000}
                time.sleep(0.5)
        finally:
            keeper.kill()
            keeper.wait()
        until(router.ports, lambda ports: not ports, 20.0)


def mapping_of(daemon: DaemonProcess) -> Document:
    """The daemon's report of its router."""
    told: Document = daemon.client.network()["report"]["mapping"]
    return told


@pytest.mark.daemons
def test_a_daemon_is_found_behind_its_router(place: Place, tmp_path: Path) -> None:
    inside = DaemonProcess(tmp_path / "inside", "/ip4/0.0.0.0/tcp/7411", place.laptop.prefix)
    outside = DaemonProcess(tmp_path / "outside", "/ip4/0.0.0.0/tcp/7411", place.stranger.prefix)
    init_coterie(inside.data_dir, "lab")
    with mapping_router(place.router, tmp_path) as router, kill_on_exit(inside, outside):
        inside.start().wait_until_ready()
        mapping = until(lambda: mapping_of(inside), lambda mapping: mapping["external"] is not None, 20.0)
        assert (mapping["external"], mapping["protocol"]) == (f"{place.router.address}:7411", "PCP")
        join(outside.data_dir, inside.client.invite(INVITATION)["token"], "outside", (), 1)
        outside.start().wait_until_ready()
        until(outside.client.status, lambda status: status["connected"] == 1, 20.0)
        router.stop()
        router.start()  # with no port forwarded; it may be again a moment later
        until(router.ports, lambda ports: ports == {7411}, 20.0)
        assert inside.stop().code == 0
        assert router.ports() == set()


@pytest.mark.daemons
def test_what_network_status_advises_helps(tmp_path: Path) -> None:
    """The port is forwarded by hand, on a router that shows everybody another port."""
    require_lab()
    with Lab() as lab:
        internet, home = lab.switch("internet", INTERNET), lab.switch("home", "192.168.1.0/24")
        router = lab.router("box", outside=internet, inside=home, nat="symmetric")
        inside = DaemonProcess(tmp_path / "inside", "/ip4/0.0.0.0/tcp/7411", lab.machine("laptop", home).prefix)
        outside = DaemonProcess(tmp_path / "outside", "/ip4/0.0.0.0/tcp/7411", lab.machine("stranger", internet).prefix)
        init_coterie(outside.data_dir, "lab")
        with kill_on_exit(inside, outside):
            outside.start().wait_until_ready()
            join(inside.data_dir, outside.client.invite(INVITATION)["token"], "inside", (), 1)
            router.namespace.run("nft", "-f", "-", stdin=FORWARDED_BY_HAND)
            inside.start().wait_until_ready()
            network = until(inside.client.network, lambda told: told["verdict"]["reach"] == "anywhere", 30.0)
            assert network["report"]["addresses"][0]["address"] == f"/ip4/{router.address}/tcp/7411"
