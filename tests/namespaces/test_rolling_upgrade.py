"""Tests that no push is lost or repeated while three real members are upgraded from release 0.7.0, one by one."""

import subprocess
import threading
from collections import Counter
from itertools import count
from pathlib import Path
from typing import Final

import pytest

from bench.installations import install_versions
from coterie_protocols.scheduling.versions import name_release
from coterie_protocols.sync.messages import VERSION
from namespaces.chaos_cluster import RECOVERY_S_MAX, ChaosCluster, Node
from namespaces.lab import Lab, require_lab
from namespaces.push_chaos import SETTINGS, PushChaosTest
from namespaces.push_history import DEPLOYED_REF, find_push_violations
from support.real_daemon import DaemonProcess, until

PUSH_INTERVAL_S: Final = 4.0
BUILDS_PER_PHASE: Final = 4
DEFAULT_LEASE: Final = {"lease_s": 12.0}
"""The short lease of the fault tests can expire on a busy machine, which would repeat a job."""


class ReleasedCluster(ChaosCluster):
    """Members whose data directories and daemons are those of a release."""

    def __init__(self, lab: Lab, directory: Path, release: str) -> None:
        super().__init__(lab, directory, {**SETTINGS, **DEFAULT_LEASE})
        _, self._release = install_versions(directory, release)
        for node in self.nodes:
            node.daemon.python = self._release.python

    def _init(self, daemon: DaemonProcess) -> None:
        self._call("init_coterie(directory, 'upgrade')", daemon)

    def _join(self, daemon: DaemonProcess, token: str) -> None:
        self._call(f"join(directory, {token!r}, directory.name, (), 2)", daemon)

    def _call(self, call: str, daemon: DaemonProcess) -> None:
        imports = "import pathlib, sys; from coterie.app.init_and_join import init_coterie, join"
        program = f"{imports}; directory = pathlib.Path(sys.argv[1]); {call}"
        subprocess.run([self._release.python, "-I", "-c", program, daemon.data_dir], check=True)

    def upgrade(self, node: Node) -> None:
        """Follow docs/operation/upgrading.md."""
        assert not _is_upgraded(node)
        self._release.run("--socket", node.daemon.socket, "peer", "drain")
        assert node.daemon.stop().code == 0
        node.daemon.python = None
        node.daemon.start().wait_until_ready()
        assert _is_upgraded(node)


def _is_upgraded(node: Node) -> bool:
    """Ask for the protocol's release, because all of these installations share one package version."""
    [own] = [member for member in node.daemon.client.members()["members"] if member["state"] == "self"]
    return own.get("version") == name_release(VERSION)


class RollingUpgrade(PushChaosTest):
    """Every other push creates a branch. No later push replaces its state, so it must get a run."""

    cluster: ReleasedCluster

    def _push_until(self, stop: threading.Event, interval_s_max: float) -> None:
        head = self.history.pushes[-1].commit
        for number in count():
            if stop.wait(interval_s_max):
                return
            head = self._commit(head, "change")
            self._push(DEPLOYED_REF if number % 2 else f"topic-{number}", head)

    def count_builds(self) -> Counter[str]:
        return Counter(it.value for it in self._read_ledger().executions if it.job == "build")

    def upgrade_in_turn(self) -> None:
        for node in self.cluster.nodes:
            self.cluster.upgrade(node)
            built = len(self.count_builds()) + BUILDS_PER_PHASE
            until(self.count_builds, lambda builds, built=built: len(builds) >= built, RECOVERY_S_MAX)


@pytest.mark.daemons
@pytest.mark.nightly
@pytest.mark.needs_tool("gitea")
def test_a_rolling_upgrade_loses_and_repeats_no_push(tmp_path: Path) -> None:
    require_lab()
    with Lab() as lab:
        test = RollingUpgrade(lab, tmp_path, 0, ReleasedCluster(lab, tmp_path, "0.7.0"))
        test.push_during(test.upgrade_in_turn, PUSH_INTERVAL_S)
    history, builds = test.history, test.count_builds()
    starts = Counter(execution.job for execution in history.executions)
    print(f"{len(history.pushes)} pushes, starts: {dict(starts)}")
    assert find_push_violations(history) == []
    assert [push for push in history.pushes if builds[push.commit] > 1] == []
    assert starts["deploy"] > 1, "nothing was deployed during the upgrade"
