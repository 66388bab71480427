"""A Jepsen-style test: three real daemons build and deploy while they are partitioned, paused and killed.

Every step appends to one ledger, and clients record every response. `chaos_history` compares the two. The seed
determines the workload and the faults, but not the timing of the daemons.
"""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final

from coterie.client.calls.connection import DaemonNotRunning
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import TryLater
from namespaces.chaos_cluster import NAMES, ChaosCluster, Node
from namespaces.chaos_history import History, Observation, get_run_number, parse_ledger
from namespaces.lab import Lab

RECENT_RUNS: Final = 20
OBSERVE_INTERVAL_S: Final = 0.5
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


class ChaosTest:
    """Clients that submit, cancel and observe runs on a cluster with faults."""

    def __init__(self, lab: Lab, directory: Path, seed: int) -> None:
        self.cluster = ChaosCluster(lab, directory)
        self.nodes = self.cluster.nodes
        self.history = History(pauses=self.cluster.pauses)
        self._seed, self._ledger = seed, directory / "ledger"
        self._ledger.touch()
        self._latest = {name: dict[int, object]() for name in NAMES}

    def run(self, duration_s: float, fault_s_max: float) -> None:
        """Run a healthy phase, then `duration_s` of faults, and wait until all machines agree on all results."""
        with self.cluster.running():
            for node in self.nodes:
                node.daemon.client.put("/v1/environments/production", {"protected": True})
            self._run_healthy_phase()
            stop = threading.Event()
            with ThreadPoolExecutor(len(self.nodes) + 1) as pool:
                clients = [pool.submit(self._observe_until, node, stop) for node in self.nodes]
                clients.append(pool.submit(self._submit_until, stop))
                try:
                    self.cluster.inject_faults(self.cluster.faults, self._seed, duration_s, fault_s_max)
                finally:
                    stop.set()
            for client in clients:
                client.result()
            self._wait_until_final()
        self.history.executions = parse_ledger(self._ledger.read_text())

    def _run_healthy_phase(self) -> None:
        for node in self.nodes:
            self._submit(node, build_ticks=1, deploy_ticks=1, failure_percent=0)
        self._wait_until_final()
        self.history.healthy_runs = set(self.history.acknowledged)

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
        self.cluster.wait_until_final()
        for node in self.nodes:
            self._observe(node, 1000)
