"""Three real daemons in network namespaces, and the faults that the chaos tests apply to them."""

import os
import signal
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from coterie.app.init_and_join import init_coterie, join
from coterie.system.wall_clock import unix_ms
from namespaces.chaos_history import Disruption, Pause
from namespaces.lab import Lab, Machine
from support.real_daemon import SHORT_LEASE, START_S_MAX, DaemonProcess, kill_on_exit, until

NAMES: Final = ("anna", "bert", "cleo")
LISTEN: Final = "/ip4/0.0.0.0/tcp/7411"
SETTINGS: Final = {"port_mapping": False, "local_discovery": False, "public_network": False, "container_engine": "none"}
RECOVERY_S_MAX: Final = 240.0


@dataclass(frozen=True, slots=True)
class Node:
    """A daemon and the machine that it runs on."""

    name: str
    machine: Machine
    daemon: DaemonProcess


Fault = Callable[[Node], AbstractContextManager[None]]
"""A fault that affects a node until its context exits."""


class ChaosCluster:
    """Three voters on one switch."""

    def __init__(self, lab: Lab, directory: Path, settings: Mapping[str, object] | None = None) -> None:
        self.switch = lab.switch("office", "192.168.9.0/24")
        machines = {name: lab.machine(name, self.switch) for name in NAMES}
        settings = {**SETTINGS, **SHORT_LEASE, **(settings or {})}
        self.nodes = [
            Node(name, machine, DaemonProcess(directory / name, LISTEN, machine.prefix, settings=settings))
            for name, machine in machines.items()
        ]
        self.peers: dict[str, str] = {}
        self.pauses: list[Pause] = []
        self.disruptions: list[Disruption] = []
        self.faults: Mapping[str, Fault] = {
            "isolate": self._isolate,
            "cut link": self._cut_link,
            "pause": self._pause,
            "kill": self._kill,
        }

    @property
    def applied_faults(self) -> list[tuple[str, str]]:
        """The kind and the node of each fault so far."""
        return [(kind, name) for disruption in self.disruptions for name, kind in disruption.kinds.items()]

    @contextmanager
    def running(self) -> Generator[None]:
        """Run the daemons within the context, and verify their stores at its end."""
        with kill_on_exit(*(node.daemon for node in self.nodes)):
            self._start()
            yield
            for node in self.nodes:
                node.daemon.assert_store_valid()

    def _start(self) -> None:
        founder, *others = (node.daemon for node in self.nodes)
        self._init(founder)
        founder.start().wait_until_ready()
        for daemon in others:
            token = founder.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
            self._join(daemon, token)
            daemon.start()
        for node in self.nodes:
            self.peers[node.name] = node.daemon.wait_until_ready()["peer"]
        for node in self.nodes:
            until(node.daemon.client.status, lambda it: it["connected"] == 2 and len(it["voters"]) == 3, START_S_MAX)

    def _init(self, daemon: DaemonProcess) -> None:
        init_coterie(daemon.data_dir, "chaos")

    def _join(self, daemon: DaemonProcess, token: str) -> None:
        join(daemon.data_dir, token, daemon.data_dir.name, (), 2)

    def wait_until_final(self) -> None:
        """Wait until all machines agree, nothing runs, and every run is final."""

        def find_unsettled() -> list[object]:
            statuses = [node.daemon.client.status() for node in self.nodes]
            if len({status["digest"] for status in statuses}) > 1 or any(status["running"] for status in statuses):
                return [(status["digest"], status["running"]) for status in statuses]
            runs = self.nodes[0].daemon.client.runs(1000)["runs"]
            return [run for run in runs if run["finality"] != "final"]

        until(find_unsettled, lambda unsettled: not unsettled, RECOVERY_S_MAX)

    def inject_faults(self, faults: Mapping[str, Fault], seed: int, duration_s: float, fault_s_max: float) -> None:
        """Apply faults to one or two machines at a time, using every kind of fault before repeating any."""
        rng, deadline = Random(f"{seed}/faults"), time.monotonic() + duration_s
        kinds: list[str] = []
        while time.monotonic() < deadline:
            applied, start = dict[str, str](), unix_ms() / 1000
            with ExitStack() as active:
                for node in rng.sample(self.nodes, rng.choice((1, 1, 2))):
                    kinds = kinds or rng.sample(list(faults), len(faults))
                    applied[node.name] = kinds.pop()
                    active.enter_context(faults[applied[node.name]](node))
                time.sleep(rng.uniform(fault_s_max / 4, fault_s_max))
            self.disruptions.append(Disruption(applied, start, unix_ms() / 1000))
            time.sleep(rng.uniform(0, fault_s_max))

    @contextmanager
    def _isolate(self, node: Node) -> Generator[None]:
        node.machine.unplug()
        yield
        node.machine.plug()

    def _cut_link(self, node: Node) -> AbstractContextManager[None]:
        """Separate two machines, both of which can still reach the third."""
        return disconnect(node, [self.nodes[self.nodes.index(node) - 1].machine])

    @contextmanager
    def _pause(self, node: Node) -> Generator[None]:
        start = unix_ms() / 1000
        os.kill(node.daemon.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(node.daemon.pid, signal.SIGCONT)
            self.pauses.append(Pause(node.name, start, unix_ms() / 1000))

    @contextmanager
    def _kill(self, node: Node) -> Generator[None]:
        node.daemon.kill()
        yield
        node.daemon.start().wait_until_ready()


@contextmanager
def disconnect(node: Node, others: Sequence[Machine]) -> Generator[None]:
    """Drop the packets from a node to some machines."""
    for other in others:
        node.machine.run("ip", "route", "add", "blackhole", str(other.address))
    yield
    for other in others:
        node.machine.run("ip", "route", "delete", "blackhole", str(other.address))
