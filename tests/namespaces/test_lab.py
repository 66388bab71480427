"""Tests for the network lab that the other tests in this directory rely on."""

import json
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager

import pytest

from namespaces.lab import Lab, Machine, Nat, require_lab

pytestmark = pytest.mark.system

LISTEN = """
import socket, sys
server = socket.create_server(("0.0.0.0", 7000))
print("listening", flush=True)
for _ in range(int(sys.argv[1])):
    connection, address = server.accept()
    connection.sendall(f"{address[0]} {address[1]}".encode())
    connection.close()
"""
CONNECT = """
import socket, sys
with socket.socket() as connection:
    connection.settimeout(2)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # the previous connection may be in TIME_WAIT
    connection.bind(("0.0.0.0", 7001))
    connection.connect((sys.argv[1], 7000))
    print(connection.recv(100).decode())
"""
ECHO = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("0.0.0.0", 7000))
print("listening", flush=True)
while True:
    server.sendto(*server.recvfrom(100))
"""
PING = """
import json, socket, sys, time
calls = socket.socket(type=socket.SOCK_DGRAM)
calls.settimeout(0.2)
times = []
for number in range(int(sys.argv[2])):
    started_at = time.monotonic()
    calls.sendto(str(number).encode(), (sys.argv[1], 7000))
    try:
        while int(calls.recv(100)) != number:
            pass
        times.append(time.monotonic() - started_at)
    except OSError:
        pass
print(json.dumps(times))
"""


@pytest.fixture
def lab() -> Generator[Lab]:
    """Yield an empty lab."""
    require_lab()
    with Lab() as network_lab:
        yield network_lab


def listen(machine: Machine, times: int) -> "subprocess.Popen[str]":
    """Start a server that sends each of `times` clients its observed address."""
    command = [*machine.prefix, sys.executable, "-c", LISTEN, str(times)]
    server = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert server.stdout is not None
    assert server.stdout.readline() == "listening\n"
    return server


def get_observed_address(machine: Machine, server: Machine) -> tuple[str, int]:
    """Connect from port 7001 of `machine` and return the address and port that `server` observes."""
    host, port = machine.run(sys.executable, "-c", CONNECT, str(server.address)).split()
    return host, int(port)


@pytest.mark.parametrize(("nat", "keeps_port"), [("cone", True), ("symmetric", False)])
def test_router_translates_addresses_and_blocks_inbound_connections(lab: Lab, nat: Nat, keeps_port: bool) -> None:
    internet, home = lab.switch("internet", "198.51.100.0/24"), lab.switch("home", "192.168.1.0/24")
    one, two = lab.machine("one", internet), lab.machine("two", internet)
    router = lab.router("box", outside=internet, inside=home, nat=nat)
    laptop = lab.machine("laptop", home)
    servers = [listen(one, 1), listen(two, 1)]
    calls = [get_observed_address(laptop, one), get_observed_address(laptop, two)]
    assert {host for host, _ in calls} == {str(router.address)}
    assert all((port == 7001) == keeps_port for _, port in calls)
    for server in servers:
        server.communicate(timeout=5)
    inner = listen(laptop, 1)
    with pytest.raises(AssertionError, match=r"timed out|unreachable"):
        get_observed_address(one, laptop)
    inner.kill()
    inner.communicate()


def ping(machine: Machine, other: Machine, times: int) -> list[float]:
    """Ping `other` and return the round-trip time in seconds of each ping that got a reply."""
    round_trips_s: list[float] = json.loads(machine.run(sys.executable, "-c", PING, str(other.address), str(times)))
    return round_trips_s


@contextmanager
def echo(machine: Machine) -> Generator[None]:
    """Run a UDP echo server."""
    server = subprocess.Popen([*machine.prefix, sys.executable, "-c", ECHO], stdout=subprocess.PIPE, text=True)
    assert server.stdout is not None
    try:
        assert server.stdout.readline() == "listening\n"
        yield
    finally:
        server.kill()
        server.communicate()


def test_slow_link_delays_and_drops_packets(lab: Lab) -> None:
    internet = lab.switch("internet", "198.51.100.0/24")
    near, far = lab.machine("near", internet), lab.machine("far", internet, delay_ms=20, loss=0.2)
    with echo(far):
        round_trips_s = ping(near, far, 30)
    assert 8 <= len(round_trips_s) <= 28  # 0.8 x 0.8 of the pings survive both directions.
    assert 0.040 <= min(round_trips_s) < 0.060


def test_unplugged_machine_is_unreachable_until_plugged_in(lab: Lab) -> None:
    internet = lab.switch("internet", "198.51.100.0/24")
    one, two = lab.machine("one", internet), lab.machine("two", internet)
    with echo(one):
        assert len(ping(two, one, 1)) == 1
        one.unplug()
        assert ping(two, one, 1) == []
        one.plug()
        assert len(ping(two, one, 1)) == 1
