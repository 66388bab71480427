"""Pushes and force pushes arrive at a real Gitea while the members that poll it are partitioned, paused and killed.

The test runs in the network namespace of the forge, so its pushes never fail and their order is known.
"""

import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Final

from coterie.client.calls.client import GIT_TIMEOUT_S
from coterie.system.wall_clock import unix_ms
from namespaces.chaos_cluster import RECOVERY_S_MAX, ChaosCluster, Fault, disconnect
from namespaces.chaos_history import parse_ledger
from namespaces.lab import Lab
from namespaces.push_history import DEPLOYED_REF, Push, PushHistory, find_missing_runs, find_wrong_statuses
from support.git_repository import WorkTree
from support.gitea import ADMIN, ORGANIZATION, GiteaServer, serve_gitea
from support.greeting_server import enter_network
from support.real_daemon import until

REPOSITORY: Final = f"{ORGANIZATION}/app"
SETTINGS: Final = {"repository_interval_s": 2.0}
CONVERGENCE_S_MAX: Final = 60.0
"""The time that guarantee 5 allows."""
STATUS_INTERVAL_S: Final = 2.0
RUNS_MAX: Final = 1000
"""The most runs that the API lists. A long test pushes less often, to stay at about half of this."""
WORKFLOW: Final = """
on: push
env:
  PRELUDE: |
    id=$(cat /proc/sys/kernel/random/uuid)
    note() { echo "$id $1 $(date +%%s.%%N) $GITHUB_RUN_ID $GITHUB_JOB $RUNNER_NAME $GITHUB_SHA ${COTERIE_FENCING_TOKEN:-0}" >> %(ledger)s; }
jobs:
  build:
    runs-on: ubuntu-latest
    env: {MESSAGE: '${{ github.event.head_commit.message }}'}
    steps:
      - run: eval "$PRELUDE"; note start; sleep $((RANDOM %% 3)); [[ $MESSAGE != broken* ]]; note end
  deploy:
    needs: build
    if: github.ref_name == '%(ref)s'
    runs-on: ubuntu-latest
    environment: production
    concurrency: production
    steps:
      - run: eval "$PRELUDE"; note start; sleep $((RANDOM %% 3)); note end
"""  # noqa: E501


class PushChaosTest:
    """A forge, a developer who pushes to it, and a cluster with faults in which every member has access."""

    def __init__(self, lab: Lab, directory: Path, seed: int, cluster: ChaosCluster | None = None) -> None:
        self.cluster = cluster or ChaosCluster(lab, directory, SETTINGS)
        self.history = PushHistory(pauses=self.cluster.pauses, disruptions=self.cluster.disruptions)
        self._forge = lab.machine("forge", self.cluster.switch)
        self._seed, self._ledger, self._work = seed, directory / "ledger", WorkTree(directory / "app")
        self._ledger.touch()

    def run(self, duration_s: float, fault_s_max: float) -> None:
        """Push during `duration_s` of faults."""
        self.push_during(
            lambda: self.cluster.inject_faults(self._list_faults(), self._seed, duration_s, fault_s_max),
            max(10.0, 4 * duration_s / RUNS_MAX),
        )

    def push_during(self, disturb: Callable[[], None], interval_s_max: float) -> None:
        """Deploy one push, push until `disturb` returns, and wait until the clock and the forge have settled."""
        with (
            enter_network(self._forge),
            serve_gitea(str(self._forge.address), queues_pushes=True) as gitea,
            self.cluster.running(),
        ):
            self._add_repository(gitea)
            self._push(DEPLOYED_REF, self._commit("HEAD", "healthy"))
            self._wait_for_runs()
            stop = threading.Event()
            with ThreadPoolExecutor(1) as pool:
                developer = pool.submit(self._push_until, stop, interval_s_max)
                try:
                    disturb()
                finally:
                    stop.set()
            developer.result()
            self._wait_for_runs()
            self._wait_for_statuses(gitea)
        self._read_ledger()

    def _add_repository(self, gitea: GiteaServer) -> None:
        gitea.create_repository("app", self._work.directory)
        self._work.commit({".github/workflows/ship.yml": WORKFLOW % {"ledger": self._ledger, "ref": DEPLOYED_REF}})
        self._work.git("push", "--quiet", "origin", f"HEAD:refs/heads/{DEPLOYED_REF}")
        for node in self.cluster.nodes:
            node.daemon.client.post(
                "/v1/repositories/add",
                {"location": f"{gitea.url}/{REPOSITORY}", "token": gitea.tokens[ADMIN]},
                timeout_s=GIT_TIMEOUT_S,
            )
        self.cluster.wait_until_final()

    def _list_faults(self) -> dict[str, Fault]:
        """Add the faults in which a member reaches only the forge, or only the other members."""
        nodes = self.cluster.nodes
        return {
            **self.cluster.faults,
            "cut members": lambda node: disconnect(node, [other.machine for other in nodes if other is not node]),
            "cut forge": lambda node: disconnect(node, [self._forge]),
        }

    def _push_until(self, stop: threading.Event, interval_s_max: float) -> None:
        """Push to the deployed branch and to short-lived ones, each of which leaves a newest state to check."""
        rng, topic = Random(f"{self._seed}/workload"), 0
        while not stop.wait(rng.uniform(1.0, interval_s_max)):
            topic += rng.random() < 0.25
            ref = DEPLOYED_REF if rng.random() < 0.65 else f"topic-{topic}"
            states = [push.commit for push in self.history.pushes if push.ref == ref] or ["HEAD"]
            earlier = [commit for commit in states[-4:] if commit != states[-1]]
            kind = rng.choice(("fast-forward", "fast-forward", "rewrite", "back")) if earlier else "fast-forward"
            base = states[-1] if kind == "fast-forward" else rng.choice(earlier)
            message = "broken" if rng.random() < 0.15 else "change"
            self._push(ref, base if kind == "back" else self._commit(base, message), kind)

    def _commit(self, parent: str, message: str) -> str:
        return self._work.git("commit-tree", "HEAD^{tree}", "-p", parent, "-m", f"{message} {len(self.history.pushes)}")

    def _push(self, ref: str, commit: str, kind: str = "fast-forward") -> None:
        self.history.pushes.append(Push(ref, commit, unix_ms() / 1000, kind))
        self._work.git("push", "--quiet", "--force", "origin", f"{commit}:refs/heads/{ref}")

    def _read_ledger(self) -> PushHistory:
        self.history.executions = parse_ledger(self._ledger.read_text())
        return self.history

    def _wait_for_runs(self) -> None:
        until(lambda: find_missing_runs(self._read_ledger()), lambda missing: not missing, RECOVERY_S_MAX)
        self.cluster.wait_until_final()

    def _wait_for_statuses(self, gitea: GiteaServer) -> None:
        """Read the statuses until they are right, or until a reading that started after the deadline is wrong."""
        deadline = time.monotonic() + CONVERGENCE_S_MAX
        while True:
            is_last = time.monotonic() > deadline
            self.history.runs = self.cluster.nodes[0].daemon.client.runs(RUNS_MAX)["runs"]
            commits = {push.commit for push in self.history.pushes}
            self.history.statuses = {commit: gitea.get_statuses(REPOSITORY, commit) for commit in commits}
            if is_last or not find_wrong_statuses(self.history):
                return
            time.sleep(STATUS_INTERVAL_S)
