"""GitHub Actions workflows on three real daemons: deferred matrices, artifacts, concurrency groups, and deaths."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.real_daemon import DaemonProcess, ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

RUN_S_MAX = 120.0
MATRIX = """
on: push
jobs:
  make:
    runs-on: ubuntu-latest
    outputs: {names: '["x", "y"]'}
    steps:
      - run: echo precious > made.txt
      - uses: actions/upload-artifact@v4
        with: {name: made, path: made.txt}
  pause:
    needs: make
    runs-on: ubuntu-latest
    steps: [{run: "while ! test -e GO; do sleep 0.1; done"}]
  use:
    needs: [make, pause]
    runs-on: ubuntu-latest
    strategy: {matrix: {name: "${{ fromJSON(needs.make.outputs.names) }}"}}
    steps:
      - uses: actions/download-artifact@v4
        with: {name: made}
      - run: echo "${{ matrix.name }} has $(cat made.txt)"
"""
GROUPED = """
on: push
concurrency: {group: Deploy, cancel-in-progress: CANCEL}
jobs: {deploy: {runs-on: ubuntu-latest, steps: [{run: "while ! test -e GO; do sleep 0.1; done"}]}}
"""


@pytest.fixture
def three(tmp_path: Path) -> Iterator[ThreeDaemonCluster]:
    """Three daemons that are gone afterwards."""
    three = ThreeDaemonCluster(tmp_path)
    try:
        yield three
    finally:
        three.kill()


def flow(folder: Path, name: str, text: str, cancel: str = "false") -> Path:
    """A workflow that waits for the file `go` in the folder."""
    path = folder / f"{name}.yml"
    path.write_text(text.replace("GO", str(folder / "go")).replace("CANCEL", cancel))
    return path


def status(daemon: DaemonProcess, run: str) -> str:
    return str(daemon.client.run(run)["status"])


def copied(run: str, three: ThreeDaemonCluster, maker: DaemonProcess) -> bool:
    """Does another peer have what the run's jobs have kept? Until then, nobody can stand in for its maker."""
    others = [daemon.data_dir for daemon in three.daemons if daemon is not maker]
    blobs = [str(artifact["blob"]) for artifact in three.founder.client.artifacts(run)["artifacts"]]
    return bool(blobs) and all(any((other / "blobs" / blob[-2:] / blob).exists() for other in others) for blob in blobs)


def test_a_matrix_from_needs_finds_the_artifact_of_a_peer_that_died(three: ThreeDaemonCluster, tmp_path: Path) -> None:
    run = three.founder.submit(flow(tmp_path, "matrix", MATRIX))
    paused = three.founder.wait_for_run(
        run, lambda it: any((job["id"], job["status"]) == ("pause", "running") for job in it["jobs"]), RUN_S_MAX
    )
    assert [job["id"] for job in paused["jobs"]] == ["make", "pause", "use (...)"]
    maker = three.find_job_daemon(paused, "make")
    left = next(daemon for daemon in three.daemons if daemon is not maker)
    until(lambda: copied(run, three, maker), bool, RUN_S_MAX)
    maker.stop(signal.SIGKILL)
    (tmp_path / "go").touch()
    ended = left.wait_until_finished(run, RUN_S_MAX)
    assert ended["status"] == "success", ended
    assert [job["id"] for job in ended["jobs"]] == ["make", "pause", "use (x)", "use (y)"]
    assert "y has precious" in left.run_command("workflow", "logs", run, "use (y)").stdout
    left.assert_store_valid()


@pytest.mark.nightly
def test_a_concurrency_group_is_one_for_all_peers_and_outlives_the_one_that_has_it(
    three: ThreeDaemonCluster, tmp_path: Path
) -> None:
    file = flow(tmp_path, "deploy", GROUPED)
    runs = [three.founder.submit(file)]
    going = three.founder.wait_for_run(runs[0], lambda it: it["jobs"][0]["status"] == "running")
    runs += [daemon.submit(file) for daemon in three.daemons[1:]]
    three.founder.wait_for_run(runs[1], lambda it: it["status"] == "cancelled")
    waiting = three.founder.wait_for_run(runs[2], lambda it: it["jobs"][0]["status"] == "waiting")
    assert f"waiting for run {runs[0]}" in waiting["jobs"][0]["reason"]

    holder = three.find_job_daemon(going, "deploy")
    left = next(daemon for daemon in three.daemons if daemon is not holder)
    holder.stop(signal.SIGKILL)
    newest = left.submit(flow(tmp_path, "break", GROUPED, "true"))
    left.wait_for_run(newest, lambda it: it["jobs"][0]["status"] == "running", RUN_S_MAX)
    assert [status(left, run) for run in runs] == ["cancelled"] * 3
    (tmp_path / "go").touch()
    assert left.wait_until_finished(newest, RUN_S_MAX)["status"] == "success"
    left.assert_store_valid()
