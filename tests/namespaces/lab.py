"""Virtual networks on one machine: network namespaces joined by switches and NAT routers.

No namespace has a route to the outside. A lab removes everything that it created on exit. Requires root, `ip` and
`nft`; `require_lab` checks for them.

    with Lab() as lab:
        internet = lab.switch("internet", "198.51.100.0/24")
        home = lab.switch("home", "192.168.1.0/24")
        lab.router("box", outside=internet, inside=home, nat="cone")
        laptop = lab.machine("laptop", home)
        laptop.run("ping", "-c1", "198.51.100.1")
"""

import json
import os
import shutil
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from itertools import count
from types import TracebackType
from typing import Final, Literal, Self

import pytest

from namespaces.slow_link import SlowLink
from support.tools import require_tool

Nat = Literal["none", "cone", "symmetric"]
"""`cone` preserves the source port for every destination; `symmetric` picks a random port for each destination."""

COMMAND_S_MAX: Final = 60.0
_numbers = count(1)


def has_lab() -> bool:
    """Return whether this process can create a lab."""
    return os.geteuid() == 0 and all(map(shutil.which, ("ip", "nft")))


def require_lab() -> None:
    """Skip the test unless it runs as root, and require `ip` and `nft`."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    require_tool("ip")
    require_tool("nft")


@dataclass(frozen=True, slots=True)
class Namespace:
    """A network namespace."""

    name: str

    @property
    def prefix(self) -> tuple[str, ...]:
        """The command prefix that runs a command in this namespace."""
        return ("ip", "netns", "exec", self.name)

    def run(self, *command: str, stdin: str | None = None) -> str:
        """Run a command, assert that it succeeds, and return its output."""
        result = subprocess.run(
            [*self.prefix, *command], input=stdin, capture_output=True, text=True, timeout=COMMAND_S_MAX, check=False
        )
        assert result.returncode == 0, f"{' '.join(command)}: {result.stderr.strip()}"
        return result.stdout


@dataclass(slots=True)
class Switch:
    """A local network. `free` lists its unassigned addresses."""

    namespace: Namespace
    network: IPv4Network
    free: list[IPv4Address]
    gateway: IPv4Address | None = None


@dataclass(slots=True)
class Machine:
    """A host with the interface `eth0`, or a router with the interfaces `wan` and `lan`."""

    namespace: Namespace
    address: IPv4Address
    uplinks: dict[str, tuple[Namespace, str]] = field(default_factory=dict[str, tuple[Namespace, str]])
    """The switch port that each interface is connected to."""

    @property
    def prefix(self) -> tuple[str, ...]:
        """The command prefix that runs a command on this machine."""
        return self.namespace.prefix

    def run(self, *command: str) -> str:
        """Run a command, assert that it succeeds, and return its output."""
        return self.namespace.run(*command)

    def read_counters(self) -> dict[str, dict[str, int]]:
        """Return the counters of `eth0`, such as `["rx"]["bytes"]` and `["tx"]["packets"]`."""
        (link,) = json.loads(self.run("ip", "-json", "-stats", "link", "show", "eth0"))
        return dict(link["stats64"])

    def unplug(self, interface: str = "eth0") -> None:
        """Drop all packets from now on. The machine's link stays up, as in an upstream failure."""
        switch, port = self.uplinks[interface]
        switch.run("ip", "link", "set", port, "nomaster")

    def plug(self, interface: str = "eth0") -> None:
        """Undo `unplug`."""
        switch, port = self.uplinks[interface]
        switch.run("ip", "link", "set", port, "master", "bridge")


class Lab:
    """A context manager that creates switches, machines and routers, and removes them on exit."""

    def __init__(self) -> None:
        self._id = f"lab{os.getpid() % 100_000}x{next(_numbers)}"
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.close()

    def switch(self, name: str, network: str) -> Switch:
        """Create a local network with an address range such as 192.168.1.0/24."""
        namespace = self._namespace(name)
        namespace.run("ip", "link", "add", "bridge", "type", "bridge", "forward_delay", "0")
        namespace.run("ip", "link", "set", "bridge", "up")
        hosts = IPv4Network(network)
        return Switch(namespace, hosts, list(hosts.hosts())[:200])

    def machine(self, name: str, switch: Switch, *, delay_ms: float = 0.0, loss: float = 0.0) -> Machine:
        """Create a machine on `switch`, with a one-way delay of `delay_ms` and a packet loss rate of `loss` (0 to
        1).
        """
        machine = Machine(self._namespace(name), switch.free[0])
        self._plug(machine, "eth0", switch, delay_ms, loss)
        if switch.gateway is not None:
            machine.run("ip", "route", "add", "default", "via", str(switch.gateway))
        return machine

    def router(self, name: str, *, outside: Switch, inside: Switch, nat: Nat = "cone") -> Machine:
        """Create a router between two networks. It becomes the gateway of machines that join `inside` later.

        With NAT, the router rejects new connections from outside, both to the inside and to itself.
        """
        router = Machine(self._namespace(name), outside.free[0])
        self._plug(router, "wan", outside)
        inside.gateway = self._plug(router, "lan", inside)
        router.run("sysctl", "-q", "-w", "net.ipv4.ip_forward=1")
        if outside.gateway is not None:
            router.run("ip", "route", "add", "default", "via", str(outside.gateway))
        if nat != "none":
            router.namespace.run("nft", "-f", "-", stdin=_nat_rules(nat))
        return router

    def _namespace(self, name: str) -> Namespace:
        namespace = Namespace(f"{self._id}-{name}")
        _ip("netns", "add", namespace.name)
        self._stack.callback(_ip, "netns", "delete", namespace.name)
        namespace.run("ip", "link", "set", "lo", "up")
        return namespace

    def _plug(
        self, machine: Machine, interface: str, switch: Switch, delay_ms: float = 0.0, loss: float = 0.0
    ) -> IPv4Address:
        port = f"port{next(_numbers)}"
        machine_ns, switch_ns = machine.namespace, switch.namespace
        if delay_ms or loss:
            self._stack.enter_context(
                SlowLink((machine_ns.name, interface), (switch_ns.name, port), delay_ms / 1000, loss)
            )
        else:
            machine_ns.run(
                "ip", "link", "add", interface, "type", "veth", "peer", "name", port, "netns", switch_ns.name
            )
        switch_ns.run("ip", "link", "set", port, "master", "bridge", "up")
        address = switch.free.pop(0)
        machine_ns.run(
            "ip", "address", "add", str(IPv4Interface((address, switch.network.prefixlen))), "dev", interface
        )
        machine_ns.run("ip", "link", "set", interface, "up")
        machine.uplinks[interface] = (switch_ns, port)
        return address


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, timeout=COMMAND_S_MAX)


def _nat_rules(nat: Nat) -> str:
    action = "masquerade fully-random" if nat == "symmetric" else "masquerade"
    return f"""
        table ip nat {{
            chain out {{ type nat hook postrouting priority srcnat; oifname "wan" {action}; }}
        }}
        table inet guard {{
            chain forward {{
                type filter hook forward priority filter;
                ct status dnat accept comment "ports that the router forwards";
                iifname "wan" ct state new,invalid drop;
            }}
            chain input {{
                type filter hook input priority filter; iifname "wan" ct state new,invalid meta l4proto != icmp drop;
            }}
        }}
    """


def run_in(namespace: Namespace | Machine, command: Sequence[str]) -> list[str]:
    """Return the command line that runs `command` in the namespace."""
    return [*namespace.prefix, *command]
