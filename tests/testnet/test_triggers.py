"""Tests automatically triggered workflows on real daemons."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.client.calls.client import GIT_TIMEOUT_S, Document
from support.git_repository import WorkTree
from support.real_daemon import DaemonProcess, ThreeDaemonCluster, kill_on_exit, until

pytestmark = pytest.mark.daemons

RUN_S_MAX = 120.0
OFFLINE_SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False}
CI = """
on: {push: {branches: [main]}, workflow_dispatch: {}}
jobs: {show: {runs-on: ubuntu-latest, steps: [{uses: actions/checkout@v5}, {run: cat what}]}}
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ThreeDaemonCluster]:
    """A cluster of three daemons, killed after the test."""
    cluster = ThreeDaemonCluster(tmp_path)
    try:
        yield cluster
    finally:
        cluster.kill()


def wait_for_runs(daemon: DaemonProcess, count: int) -> list[Document]:
    """Wait for at least `count` runs that were not cancelled and for all to finish. Return them newest first."""

    def list_runs() -> list[Document]:
        runs: list[Document] = daemon.client.runs(100)["runs"]
        return [run for run in runs if run["status"] != "cancelled"]

    finished: list[Document] = until(
        list_runs, lambda runs: len(runs) >= count and all(run["ended_at"] for run in runs), RUN_S_MAX
    )
    return finished


@pytest.mark.usefixtures("short_leases")
def test_push_runs_once_and_registration_survives_a_killed_daemon(cluster: ThreeDaemonCluster, tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.commit({".github/workflows/ci.yml": CI, "what": "first\n"})
    for daemon in cluster.daemons:
        daemon.client.post("/v1/repositories", {"directory": str(work.directory)}, timeout_s=GIT_TIMEOUT_S)
    work.commit({"what": "second\n"})
    (run,) = wait_for_runs(cluster.founder, 1)
    assert (run["status"], run["event"]) == ("success", "push")
    assert "second" in cluster.founder.run_command("workflow", "logs", run["run"], "show").stdout

    cluster.founder.stop(signal.SIGKILL)
    survivor = cluster.daemons[1]
    (outcome,) = survivor.client.post("/v1/triggers", {"event": "workflow_dispatch"}, timeout_s=GIT_TIMEOUT_S)[
        "outcomes"
    ]
    assert outcome["run"], outcome
    assert survivor.wait_until_finished(outcome["run"], RUN_S_MAX)["status"] == "success"
    work.commit({"what": "third\n"})
    assert [run["event"] for run in wait_for_runs(survivor, 3)] == ["push", "workflow_dispatch", "push"]
    survivor.assert_store_valid()


SECRETS_WORKFLOW = """
on: {push: {}, workflow_dispatch: {}}
jobs:
  peek:
    runs-on: ubuntu-latest
    env: {ALL: "${{ toJSON(secrets) }}", OURS: "${{ secrets.OURS }}", OTHERS: "${{ secrets.OTHERS }}"}
    steps: [{run: 'echo "ours has ${#OURS}, the others have ${#OTHERS}"; echo "names:" $ALL'}]
"""


def test_a_push_cannot_read_the_secrets_of_another_repository(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.git("remote", "add", "origin", "git@git.example.org:Acme/App.git")
    work.commit({".github/workflows/ci.yml": SECRETS_WORKFLOW}, "first")
    init_coterie(tmp_path / "one", "one")
    daemon = DaemonProcess(tmp_path / "one", settings=OFFLINE_SETTINGS)
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        for name, repository in (("OURS", "https://git.example.org/acme/app"), ("OTHERS", "git.example.org/acme/web")):
            (tmp_path / name).write_text("hunter2")
            result = daemon.run_command("secret", "set", name, "--repository", repository, "--file", tmp_path / name)
            assert result.code == 0, result.stderr
        watch_result = daemon.run_command("repository", "watch", work.directory)
        assert ("OURS" in watch_result.stderr, "OTHERS" in watch_result.stderr) == (True, False), watch_result.stderr
        work.commit({"a": "2"}, "second")
        (pushed,) = wait_for_runs(daemon, 1)
        submitted = daemon.submit(work.directory / ".github/workflows/ci.yml")
        (outcome,) = daemon.client.post("/v1/triggers", {"event": "workflow_dispatch"}, timeout_s=GIT_TIMEOUT_S)[
            "outcomes"
        ]
        for run in (pushed["run"], submitted, outcome["run"]):
            assert daemon.wait_until_finished(run, RUN_S_MAX)["status"] == "success"
            log = daemon.run_command("workflow", "logs", run, "peek").stdout
            assert "ours has 7, the others have 0" in log
            assert '"OURS"' in log
            assert '"OTHERS"' not in log.partition("names:")[2]
