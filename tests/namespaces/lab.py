"""Networks of our own on one machine: namespaces joined by switches, with routers that translate addresses.

Nothing in here has a route to the world outside. Everything that a lab made is gone when it is left. Needs root, `ip`
and `nft`; `require_lab` skips a test where they are missing.

    with Lab() as lab:
        internet = lab.switch("internet", "198.51.100.0/24")
        home = lab.switch("home", "192.168.1.0/24")
        lab.router("box", outside=internet, inside=home, nat="cone")
        laptop = lab.machine("laptop", home)
        laptop.run("ping", "-c1", "198.51.100.1")
"""

import os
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
"""`cone` keeps a connection's source port, whomever it goes to; `symmetric` draws a port for each destination."""

COMMAND_S_MAX: Final = 60.0
_numbers = count(1)


def require_lab() -> None:
    """Skips the test where no lab can be made."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    require_tool("ip")
    require_tool("nft")


@dataclass(frozen=True, slots=True)
class Namespace:
    """A network stack of its own."""

    name: str

    @property
    def prefix(self) -> tuple[str, ...]:
        """The words before a command that is to run in here."""
        return ("ip", "netns", "exec", self.name)

    def run(self, *command: str, stdin: str | None = None) -> str:
        """The output of a command that has to succeed."""
        ended = subprocess.run(
            [*self.prefix, *command], input=stdin, capture_output=True, text=True, timeout=COMMAND_S_MAX, check=False
        )
        assert ended.returncode == 0, f"{' '.join(command)}: {ended.stderr.strip()}"
        return ended.stdout


@dataclass(slots=True)
class Switch:
    """A local network; `free` are the addresses that nobody has yet."""

    namespace: Namespace
    network: IPv4Network
    free: list[IPv4Address]
    gateway: IPv4Address | None = None


@dataclass(slots=True)
class Machine:
    """A computer. Its interface is called `eth0`; that of a router to the outside `wan`, to the inside `lan`."""

    namespace: Namespace
    address: IPv4Address
    uplinks: dict[str, tuple[Namespace, str]] = field(default_factory=dict[str, tuple[Namespace, str]])
    """The port of the switch that each interface is plugged into."""

    @property
    def prefix(self) -> tuple[str, ...]:
        """The words before a command that is to run here."""
        return self.namespace.prefix

    def run(self, *command: str) -> str:
        """The output of a command that has to succeed."""
        return self.namespace.run(*command)

    def unplug(self, interface: str = "eth0") -> None:
        """Packets are lost from now on. The machine sees no change, as behind a switch whose own cable was cut."""
        switch, port = self.uplinks[interface]
        switch.run("ip", "link", "set", port, "nomaster")

    def plug(self, interface: str = "eth0") -> None:
        """Ends `unplug`."""
        switch, port = self.uplinks[interface]
        switch.run("ip", "link", "set", port, "master", "bridge")


class Lab:
    """Makes the parts, and takes them away again."""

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
        """A local network with addresses such as 192.168.1.0/24."""
        namespace = self._namespace(name)
        namespace.run("ip", "link", "add", "bridge", "type", "bridge", "forward_delay", "0")
        namespace.run("ip", "link", "set", "bridge", "up")
        hosts = IPv4Network(network)
        return Switch(namespace, hosts, list(hosts.hosts())[:200])

    def machine(self, name: str, switch: Switch, *, delay_ms: float = 0.0, loss: float = 0.0) -> Machine:
        """A computer on `switch`. Packets take `delay_ms` each way, and a share `loss` (0 to 1) of them is lost."""
        machine = Machine(self._namespace(name), switch.free[0])
        self._plug(machine, "eth0", switch, delay_ms, loss)
        if switch.gateway is not None:
            machine.run("ip", "route", "add", "default", "via", str(switch.gateway))
        return machine

    def router(self, name: str, *, outside: Switch, inside: Switch, nat: Nat = "cone") -> Machine:
        """Leads from one network to the other. Machines that join `inside` later have it as their gateway.

        With a NAT, nobody outside can begin a connection to the inside, nor to the router.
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
        here, there = machine.namespace, switch.namespace
        if delay_ms or loss:
            self._stack.enter_context(SlowLink((here.name, interface), (there.name, port), delay_ms / 1000, loss))
        else:
            here.run("ip", "link", "add", interface, "type", "veth", "peer", "name", port, "netns", there.name)
        there.run("ip", "link", "set", port, "master", "bridge", "up")
        address = switch.free.pop(0)
        here.run("ip", "address", "add", str(IPv4Interface((address, switch.network.prefixlen))), "dev", interface)
        here.run("ip", "link", "set", interface, "up")
        machine.uplinks[interface] = (there, port)
        return address


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, timeout=COMMAND_S_MAX)


def _nat_rules(nat: Nat) -> str:
    how = "masquerade fully-random" if nat == "symmetric" else "masquerade"
    return f"""
        table ip nat {{
            chain out {{ type nat hook postrouting priority srcnat; oifname "wan" {how}; }}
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
    """The command line that runs `command` in there."""
    return [*namespace.prefix, *command]
