"""Tests for port mapping with each protocol against miniupnpd, including a daemon behind the router."""

import subprocess
import sys
from collections.abc import Generator
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from namespaces.lab import Lab, Machine, require_lab
from namespaces.mapping_router import INTERNET, mapping_router, require_miniupnpd
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.system

needs_miniupnpc = pytest.mark.skipif(
    sys.version_info >= (3, 14) and not find_spec("miniupnpc"), reason="miniupnpc has no wheel for Python 3.14"
)

MAP = """
import structlog, sys, trio
from random import Random
from coterie.node.network.connections.network_changes import find_default_gateway
from coterie.node.network.reachability.port_mapping.forwarding import create_mappers
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.encoding import Cid

async def main():
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    mappers = create_mappers(find_default_gateway(), NetworkSettings(coterie=Cid("")), Random(sys.argv[1]), b"secret")
    mapper = next(mapper for mapper in mappers if mapper.protocol == sys.argv[1])
    forwarded = await mapper.add_mapping(7000, 7002, 60)
    print(forwarded.host, forwarded.external_port, flush=True)
    sys.stdin.read()
    await mapper.remove_mapping(forwarded)

trio.run(main)
"""
RENEW = """
import trio
from random import Random
from coterie.node.network.own_addresses import OwnAddresses
from coterie.node.network.reachability.port_mapping.forwarding import PortMappingService, create_mappers
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.encoding import Cid

settings = NetworkSettings(coterie=Cid(""), mapping_lifetime_s=8)
rng = Random(1)
addresses = OwnAddresses(list, ())
service = PortMappingService(
    settings, addresses, lambda: ["/ip4/0.0.0.0/tcp/7000"], rng, lambda it: create_mappers(it, settings, rng, b"secret")
)
trio.run(service.run)
"""
LISTEN = """
import socket
server = socket.create_server(("0.0.0.0", 7000))
print("listening", flush=True)
server.accept()[0].sendall(b"inside")
"""
CONNECT = """
import socket, sys
with socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=5) as connection:
    print(connection.recv(100).decode())
"""

MANUAL_FORWARDING = """
table ip by_hand {
    chain prerouting {
        type nat hook prerouting priority dstnat;
        iifname "wan" tcp dport 7411 dnat to 192.168.1.2
    }
}
"""
EXPIRED = "because it has expired"
INVITATION = {"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0}


@dataclass(frozen=True, slots=True)
class Topology:
    """Two machines behind a router, and one on the internet."""

    laptop: Machine
    desktop: Machine
    outsider: Machine
    router: Machine


@pytest.fixture
def topology() -> Generator[Topology]:
    require_lab()
    require_miniupnpd()
    with Lab() as lab:
        internet, home = lab.switch("internet", INTERNET), lab.switch("home", "192.168.1.0/24")
        router = lab.router("box", outside=internet, inside=home)
        yield Topology(
            lab.machine("laptop", home), lab.machine("desktop", home), lab.machine("stranger", internet), router
        )


def start_program(machine: Machine, program: str, *arguments: str) -> "tuple[subprocess.Popen[str], str]":
    """Start a Python program on `machine` and return the process and its first output line."""
    command = [*machine.prefix, sys.executable, "-c", program, *arguments]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    return process, process.stdout.readline().strip()


@pytest.mark.parametrize("protocol", ["PCP", "NAT-PMP", pytest.param("UPnP", marks=needs_miniupnpc)])
def test_each_protocol_opens_a_port(topology: Topology, protocol: str, tmp_path: Path) -> None:
    with mapping_router(topology.router, tmp_path) as router:
        server, _ = start_program(topology.laptop, LISTEN)
        mapper, endpoint = start_program(topology.laptop, MAP, protocol)
        assert endpoint == f"{topology.router.address} 7002"
        assert topology.outsider.run(sys.executable, "-c", CONNECT, *endpoint.split()).strip() == "inside"
        server.communicate(timeout=5)
        second, endpoint = start_program(topology.desktop, MAP, protocol)
        assert endpoint != f"{topology.router.address} 7002"
        assert len(router.ports()) == 2, "each machine must get its own port"
        mapper.communicate("", timeout=10)
        second.communicate("", timeout=10)
        assert router.ports() == set()


def test_mapping_lasts_only_while_it_is_renewed(topology: Topology, tmp_path: Path) -> None:
    with mapping_router(topology.router, tmp_path) as router:
        renewer = subprocess.Popen([*topology.laptop.prefix, sys.executable, "-c", RENEW])
        try:
            until(router.ports, lambda ports: ports == {7000}, 20.0)
            # A renewal removes the rule for a moment, so only the log shows whether the mapping has lapsed. Four
            # renewals take at least twice its lifetime.
            log = until(router.read_log, lambda log: log.count("added mapping") > 4, 60.0)
            assert EXPIRED not in log
        finally:
            renewer.kill()
            renewer.wait()
        until(router.read_log, lambda log: EXPIRED in log, 20.0)
        until(router.ports, lambda ports: not ports, 20.0)


def get_mapping_report(daemon: DaemonProcess) -> Document:
    report: Document = daemon.client.network()["report"]["mapping"]
    return report


@pytest.mark.daemons
def test_daemon_is_reachable_through_a_mapped_port(topology: Topology, tmp_path: Path) -> None:
    inside = DaemonProcess(tmp_path / "inside", "/ip4/0.0.0.0/tcp/7411", topology.laptop.prefix)
    outside = DaemonProcess(tmp_path / "outside", "/ip4/0.0.0.0/tcp/7411", topology.outsider.prefix)
    init_coterie(inside.data_dir, "lab")
    with mapping_router(topology.router, tmp_path) as router, kill_on_exit(inside, outside):
        inside.start().wait_until_ready()
        mapping = until(lambda: get_mapping_report(inside), lambda mapping: mapping["external"] is not None, 20.0)
        assert (mapping["external"], mapping["protocol"]) == (f"{topology.router.address}:7411", "PCP")
        join(outside.data_dir, inside.client.invite(INVITATION)["token"], "outside", (), 1)
        outside.start().wait_until_ready()
        until(outside.client.status, lambda status: status["connected"] == 1, 20.0)
        router.stop()
        router.start()  # Starts without mappings, but the daemon may restore its own right away.
        until(router.ports, lambda ports: ports == {7411}, 20.0)
        assert inside.stop().code == 0
        assert router.ports() == set()


@pytest.mark.daemons
def test_manual_port_forwarding_makes_a_daemon_reachable(tmp_path: Path) -> None:
    """Follow the advice of `network status` on a router with a symmetric NAT."""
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
            router.namespace.run("nft", "-f", "-", stdin=MANUAL_FORWARDING)
            inside.start().wait_until_ready()
            network = until(inside.client.network, lambda status: status["verdict"]["reach"] == "anywhere", 30.0)
            assert network["report"]["addresses"][0]["address"] == f"/ip4/{router.address}/tcp/7411"
