"""A Jepsen-style test: three real daemons build and deploy while they are partitioned, paused and killed.

Every step appends to one ledger, and clients record every response. `chaos_history` compares the two. The seed
determines the workload and the faults, but not the timing of the daemons.
"""

import os
import signal
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.connection import DaemonNotRunning
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import TryLater
from namespaces.chaos_history import History, Observation, Pause, get_run_number, parse_ledger
from namespaces.lab import Lab, Machine
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, until

NAMES: Final = ("anna", "bert", "cleo")
LISTEN: Final = "/ip4/0.0.0.0/tcp/7411"
SETTINGS: Final = {"port_mapping": False, "local_discovery": False, "public_network": False, "container_engine": "none"}
RECENT_RUNS: Final = 20
OBSERVE_INTERVAL_S: Final = 0.5
RECOVERY_S_MAX: Final = 240.0
WORKFLOW: Final = """
name: run %(run)d
on: push
env:
  PRELUDE: |
    id=$(cat /proc/sys/kernel/random/uuid)
    note() { echo "$id $1 $(date +%%s.%%N) %(run)d $GITHUB_JOB $RUNNER_NAME ${BUILD:-$id} ${COTERIE_FENCING_TOKEN:-0}" >> %(ledger)s; }
    work() { note start; for _ in $(seq $1); do sleep 0.2; note tick; done; }
jobs:
  build:
    runs-on: ubuntu-latest
    outputs: {value: '${{ steps.build.outputs.value }}'}
    steps:
      - id: build
        run: |
          eval "$PRELUDE"; work %(build_ticks)d
          echo "value=$id" >> "$GITHUB_OUTPUT"
          [ $((RANDOM %% 100)) -ge %(failure_percent)d ]
          note end
  deploy:
    needs: build
    runs-on: ubuntu-latest
    environment: production
    concurrency: production
    env: {BUILD: '${{ needs.build.outputs.value }}'}
    steps:
      - run: eval "$PRELUDE"; work %(deploy_ticks)d; note end
"""  # noqa: E501


@dataclass(frozen=True, slots=True)
class Node:
    """A daemon and the machine that it runs on."""

    name: str
    machine: Machine
    daemon: DaemonProcess


class ChaosTest:
    """The cluster, its clients and its faults."""

    def __init__(self, lab: Lab, directory: Path, seed: int) -> None:
        self.history = History()
        self._seed, self._ledger = seed, directory / "ledger"
        self._ledger.touch()
        switch = lab.switch("office", "192.168.9.0/24")
        machines = {name: lab.machine(name, switch) for name in NAMES}
        self.nodes = [
            Node(name, machine, DaemonProcess(directory / name, LISTEN, machine.prefix, settings=SETTINGS))
            for name, machine in machines.items()
        ]
        self._latest = {name: dict[int, object]() for name in NAMES}
        self.peers: dict[str, str] = {}

    def run(self, duration_s: float, fault_s_max: float) -> None:
        """Run a healthy phase, then `duration_s` of faults, and wait until all machines agree on all results."""
        with kill_on_exit(*(node.daemon for node in self.nodes)):
            self._start()
            self._run_healthy_phase()
            stop = threading.Event()
            with ThreadPoolExecutor(len(self.nodes) + 1) as pool:
                clients = [pool.submit(self._observe_until, node, stop) for node in self.nodes]
                clients.append(pool.submit(self._submit_until, stop))
                try:
                    self._inject_faults(time.monotonic() + duration_s, fault_s_max)
                finally:
                    stop.set()
            for client in clients:
                client.result()
            self._wait_until_final()
            for node in self.nodes:
                node.daemon.assert_store_valid()
        self.history.executions = parse_ledger(self._ledger.read_text())

    def _start(self) -> None:
        founder, *others = (node.daemon for node in self.nodes)
        init_coterie(founder.data_dir, "chaos")
        founder.start().wait_until_ready()
        for daemon in others:
            token = founder.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
            join(daemon.data_dir, token, daemon.data_dir.name, (), 2)
            daemon.start()
        for node in self.nodes:
            self.peers[node.name] = node.daemon.wait_until_ready()["peer"]
            node.daemon.client.set_environment("production", {"protected": True})
        for node in self.nodes:
            until(node.daemon.client.status, lambda it: it["connected"] == 2 and len(it["voters"]) == 3, START_S_MAX)

    def _run_healthy_phase(self) -> None:
        for node in self.nodes:
            self._submit(node, build_ticks=1, deploy_ticks=1, failure_percent=0)
        self._wait_until_final()
        self.history.healthy_runs = set(self.history.acknowledged)

    # -- clients --------------------------------------------------------------------------------------------------

    def _submit(self, node: Node, **parameters: int) -> str:
        run = len(self.history.older_runs) + 1
        self.history.older_runs[run] = frozenset(self._latest[node.name].copy())
        text = WORKFLOW % {"run": run, "ledger": self._ledger, **parameters}
        document = node.daemon.client.submit({"file": "ship.yml", "text": text, "event": "push"})
        self.history.acknowledged.add(run)
        return document["run"]

    def _submit_until(self, stop: threading.Event) -> None:
        rng = Random(f"{self._seed}/workload")
        while not stop.wait(rng.uniform(1.0, 6.0)):
            node, ticks, cancel_after_s = rng.choice(self.nodes), rng.choices((1, 5, 25), k=2), rng.uniform(0, 20)
            with suppress(DaemonNotRunning, TryLater):  # the daemon was killed
                run = self._submit(node, build_ticks=ticks[0], deploy_ticks=ticks[1], failure_percent=20)
                if cancel_after_s < 2 and not stop.wait(cancel_after_s):
                    node.daemon.client.cancel(run, "changed my mind")

    def _observe(self, node: Node, limit: int) -> None:
        """Record the runs that have changed since the machine last reported them."""
        latest = self._latest[node.name]
        for document in node.daemon.client.runs(limit)["runs"]:
            if latest.get(run := get_run_number(document)) != document:
                latest[run] = document
                self.history.observations.append(Observation(unix_ms() / 1000, node.name, document))

    def _observe_until(self, node: Node, stop: threading.Event) -> None:
        while not stop.wait(OBSERVE_INTERVAL_S):
            with suppress(DaemonNotRunning, TryLater):  # the daemon was killed
                self._observe(node, RECENT_RUNS)

    def _wait_until_final(self) -> None:
        def find_unsettled() -> list[object]:
            statuses = [node.daemon.client.status() for node in self.nodes]
            if len({status["digest"] for status in statuses}) > 1 or any(status["running"] for status in statuses):
                return [(status["digest"], status["running"]) for status in statuses]
            runs = self.nodes[0].daemon.client.runs(1000)["runs"]
            return [run for run in runs if run["finality"] != "final"]

        until(find_unsettled, lambda unsettled: not unsettled, RECOVERY_S_MAX)
        for node in self.nodes:
            self._observe(node, 1000)

    # -- faults ---------------------------------------------------------------------------------------------------

    def _inject_faults(self, deadline: float, fault_s_max: float) -> None:
        """Apply faults to one or two machines at a time, using every kind of fault before repeating any."""
        rng = Random(f"{self._seed}/faults")
        kinds: list[Callable[[Node], object]] = []
        while time.monotonic() < deadline:
            with ExitStack() as faults:
                for node in rng.sample(self.nodes, rng.choice((1, 1, 2))):
                    kinds = kinds or rng.sample([self._isolate, self._cut_link, self._pause, self._kill], 4)
                    faults.enter_context(kinds.pop()(node))
                time.sleep(rng.uniform(fault_s_max / 4, fault_s_max))
            time.sleep(rng.uniform(0, fault_s_max))

    @contextmanager
    def _isolate(self, node: Node) -> Generator[None]:
        node.machine.unplug()
        yield
        node.machine.plug()

    @contextmanager
    def _cut_link(self, node: Node) -> Generator[None]:
        """Separate two machines, both of which can still reach the third."""
        other = str(self.nodes[self.nodes.index(node) - 1].machine.address)
        node.machine.run("ip", "route", "add", "blackhole", other)
        yield
        node.machine.run("ip", "route", "delete", "blackhole", other)

    @contextmanager
    def _pause(self, node: Node) -> Generator[None]:
        start = unix_ms() / 1000
        os.kill(node.daemon.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(node.daemon.pid, signal.SIGCONT)
            self.history.pauses.append(Pause(node.name, start, unix_ms() / 1000))

    @contextmanager
    def _kill(self, node: Node) -> Generator[None]:
        node.daemon.kill()
        yield
        node.daemon.start().wait_until_ready()
