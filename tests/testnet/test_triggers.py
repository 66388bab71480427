"""Workflows that start by themselves on real daemons."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.client.calls.client import Document
from support.git_repository import WorkTree
from support.real_daemon import DaemonProcess, ThreeDaemonCluster, kill_on_exit, until

pytestmark = pytest.mark.daemons

RUN_S_MAX = 120.0
ALONE = {"public_network": False, "local_discovery": False, "port_mapping": False}
CI = """
on: {push: {branches: [main]}, workflow_dispatch: {}}
jobs: {show: {runs-on: ubuntu-latest, steps: [{uses: actions/checkout@v5}, {run: cat what}]}}
"""


@pytest.fixture
def three(tmp_path: Path) -> Iterator[ThreeDaemonCluster]:
    """Three daemons that are gone afterwards."""
    three = ThreeDaemonCluster(tmp_path)
    try:
        yield three
    finally:
        three.kill()


def ended(daemon: DaemonProcess, count: int) -> list[Document]:
    """The runs that count, the newest first, once there are so many and all are over."""

    def counting() -> list[Document]:
        runs: list[Document] = daemon.client.runs(100)["runs"]
        return [run for run in runs if run["status"] != "cancelled"]

    seen: list[Document] = until(
        counting, lambda runs: len(runs) >= count and all(run["ended_at"] for run in runs), RUN_S_MAX
    )
    return seen


@pytest.mark.nightly
def test_a_push_that_all_see_runs_once_and_what_is_registered_outlives_who_did_it(
    three: ThreeDaemonCluster, tmp_path: Path
) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.commit({".github/workflows/ci.yml": CI, "what": "first\n"})
    for daemon in three.daemons:
        daemon.client.watch_repository({"directory": str(work.directory)})
    work.commit({"what": "second\n"})
    (run,) = ended(three.founder, 1)
    assert (run["status"], run["event"]) == ("success", "push")
    assert "second" in three.founder.run_command("workflow", "logs", run["run"], "show").stdout

    three.founder.stop(signal.SIGKILL)
    left = three.daemons[1]
    (outcome,) = left.client.trigger({"event": "workflow_dispatch"})["outcomes"]
    assert left.wait_until_finished(outcome["run"], RUN_S_MAX)["status"] == "success", outcome
    work.commit({"what": "third\n"})
    assert [run["event"] for run in ended(left, 3)] == ["push", "workflow_dispatch", "push"]
    left.assert_store_valid()


PEEKS = """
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
    work.commit({".github/workflows/ci.yml": PEEKS}, "first")
    init_coterie(tmp_path / "one", "one")
    daemon = DaemonProcess(tmp_path / "one", settings=ALONE)
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        for name, repository in (("OURS", "https://git.example.org/acme/app"), ("OTHERS", "git.example.org/acme/web")):
            (tmp_path / name).write_text("hunter2")
            done = daemon.run_command("secret", "set", name, "--repository", repository, "--file", tmp_path / name)
            assert done.code == 0, done.stderr
        told = daemon.run_command("repository", "watch", work.directory)
        assert ("OURS" in told.stderr, "OTHERS" in told.stderr) == (True, False), told.stderr
        work.commit({"a": "2"}, "second")
        (pushed,) = ended(daemon, 1)
        by_hand = daemon.submit(work.directory / ".github/workflows/ci.yml")
        (outcome,) = daemon.client.trigger({"event": "workflow_dispatch"})["outcomes"]
        for run in (pushed["run"], by_hand, outcome["run"]):
            assert daemon.wait_until_finished(run, RUN_S_MAX)["status"] == "success"
            log = daemon.run_command("workflow", "logs", run, "peek").stdout
            assert "ours has 7, the others have 0" in log
            assert '"OURS"' in log
            assert '"OTHERS"' not in log.partition("names:")[2]
