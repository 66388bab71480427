"""A coterie of real daemons on separate networks, some with public addresses and some behind NATs."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.app.init_and_join import init_coterie, join
from namespaces.lab import Lab, Machine, Nat
from support.real_daemon import DaemonProcess, until

LISTEN: Final = "/ip4/0.0.0.0/tcp/7411"
CONNECTED_S_MAX: Final = 60.0
SETTINGS: Final = {"public_network": False, "port_mapping": False}


@dataclass(frozen=True, slots=True)
class LinkProfile:
    """A link with a one-way delay of `delay_ms` and a packet loss rate of `loss` (0 to 1)."""

    delay_ms: float = 0.0
    loss: float = 0.0


GOOD_LINK: Final = LinkProfile()


class NamespaceCluster:
    """A cluster of daemons. The first member is the founder, which invites the others."""

    def __init__(self, lab: Lab, directory: Path) -> None:
        self._lab = lab
        self._folder = directory
        self.daemons: dict[str, DaemonProcess] = {}
        self.machines: dict[str, Machine] = {}
        self._hosting = lab.switch("hosting", "203.0.113.0/24")
        self._internet = lab.switch("internet", "198.51.100.0/24")
        self._core = lab.router("core", outside=self._hosting, inside=self._internet, nat="none")

    def in_public(self, name: str, **settings: object) -> DaemonProcess:
        """Start a member with a public address."""
        return self.start_member(name, self.public_machine(name), settings, {})

    def public_machine(self, name: str) -> Machine:
        """Create a machine with a public address."""
        machine = self._lab.machine(name, self._hosting)
        machine.run("ip", "route", "add", "default", "via", str(self._core.address))
        return machine

    def at_home(self, name: str, nat: Nat = "cone", line: LinkProfile = GOOD_LINK, **settings: object) -> DaemonProcess:
        """Start a member behind its own NAT, which blocks inbound connections."""
        home = self._lab.switch(f"{name}s", f"192.168.{len(self.daemons)}.0/24")
        self._lab.router(f"{name}-box", outside=self._internet, inside=home, nat=nat)
        machine = self._lab.machine(name, home, delay_ms=line.delay_ms, loss=line.loss)
        return self.start_member(name, machine, settings, {})

    def start_member(
        self, name: str, machine: Machine, settings: Mapping[str, object], env: Mapping[str, str]
    ) -> DaemonProcess:
        """Start a member on an existing machine."""
        data_dir = self._folder / name
        if self.daemons:
            for other in self.daemons.values():
                other.wait_until_ready()  # Starting in sequence is faster than starting concurrently.
            founder = next(iter(self.daemons.values()))
            invitation = founder.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})
            join(data_dir, invitation["token"], name, (), 2)
        else:
            init_coterie(data_dir, "scattered")
        daemon = DaemonProcess(data_dir, LISTEN, machine.prefix, settings={**SETTINGS, **settings}, env=env)
        self.daemons[name], self.machines[name] = daemon, machine
        return daemon.start()

    def end(self) -> None:
        """Kill all daemons."""
        for daemon in self.daemons.values():
            daemon.kill()


def wait_until_all_connected(*daemons: DaemonProcess) -> None:
    """Wait until each daemon is connected to all the others."""
    for daemon in daemons:
        daemon.wait_until_ready()
    for daemon in daemons:
        until(daemon.client.status, lambda status: status["connected"] >= len(daemons) - 1, CONNECTED_S_MAX)


def peer_of(daemon: DaemonProcess) -> str:
    """Return the daemon's peer ID."""
    peer: str = daemon.client.status()["peer"]
    return peer
