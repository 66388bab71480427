"""Tests GitHub Actions workflows on three real daemons: deferred matrices, artifacts, concurrency and crashes."""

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
def cluster(tmp_path: Path) -> Iterator[ThreeDaemonCluster]:
    """A cluster of three daemons, killed after the test."""
    cluster = ThreeDaemonCluster(tmp_path)
    try:
        yield cluster
    finally:
        cluster.kill()


def write_workflow(directory: Path, name: str, text: str, cancel: str = "false") -> Path:
    """Write a workflow that waits for the file `go` in `directory`."""
    path = directory / f"{name}.yml"
    path.write_text(text.replace("GO", str(directory / "go")).replace("CANCEL", cancel))
    return path


def get_status(daemon: DaemonProcess, run: str) -> str:
    return str(daemon.client.run(run)["status"])


def are_artifacts_replicated(run: str, cluster: ThreeDaemonCluster, producer: DaemonProcess) -> bool:
    """Return whether every artifact of the run has a copy on a peer other than `producer`."""
    others = [daemon.data_dir for daemon in cluster.daemons if daemon is not producer]
    blobs = [str(artifact["blob"]) for artifact in cluster.founder.client.artifacts(run)["artifacts"]]
    return bool(blobs) and all(any((other / "blobs" / blob[-2:] / blob).exists() for other in others) for blob in blobs)


@pytest.mark.usefixtures("short_leases")
def test_deferred_matrix_downloads_the_artifact_of_a_killed_peer(cluster: ThreeDaemonCluster, tmp_path: Path) -> None:
    run = cluster.founder.submit(write_workflow(tmp_path, "matrix", MATRIX))
    paused = cluster.founder.wait_for_run(
        run, lambda it: any((job["id"], job["status"]) == ("pause", "running") for job in it["jobs"]), RUN_S_MAX
    )
    assert [job["id"] for job in paused["jobs"]] == ["make", "pause", "use (...)"]
    producer = cluster.find_job_daemon(paused, "make")
    survivor = next(daemon for daemon in cluster.daemons if daemon is not producer)
    until(lambda: are_artifacts_replicated(run, cluster, producer), bool, RUN_S_MAX)
    producer.stop(signal.SIGKILL)
    (tmp_path / "go").touch()
    finished = survivor.wait_until_finished(run, RUN_S_MAX)
    assert finished["status"] == "success", finished
    assert [job["id"] for job in finished["jobs"]] == ["make", "pause", "use (x)", "use (y)"]
    assert "y has precious" in survivor.run_command("workflow", "logs", run, "use (y)").stdout
    survivor.assert_store_valid()


@pytest.mark.usefixtures("short_leases")
def test_concurrency_group_spans_peers_and_survives_a_killed_holder(
    cluster: ThreeDaemonCluster, tmp_path: Path
) -> None:
    file = write_workflow(tmp_path, "deploy", GROUPED)
    runs = [cluster.founder.submit(file)]
    running = cluster.founder.wait_for_run(runs[0], lambda it: it["jobs"][0]["status"] == "running")
    runs += [daemon.submit(file) for daemon in cluster.daemons[1:]]
    cluster.founder.wait_for_run(runs[1], lambda it: it["status"] == "cancelled")
    waiting = cluster.founder.wait_for_run(runs[2], lambda it: it["jobs"][0]["status"] == "waiting")
    assert f"waiting for run {runs[0]}" in waiting["jobs"][0]["reason"]

    holder = cluster.find_job_daemon(running, "deploy")
    survivor = next(daemon for daemon in cluster.daemons if daemon is not holder)
    holder.stop(signal.SIGKILL)
    newest = survivor.submit(write_workflow(tmp_path, "break", GROUPED, "true"))
    survivor.wait_for_run(newest, lambda it: it["jobs"][0]["status"] == "running", RUN_S_MAX)
    assert [get_status(survivor, run) for run in runs] == ["cancelled"] * 3
    (tmp_path / "go").touch()
    assert survivor.wait_until_finished(newest, RUN_S_MAX)["status"] == "success"
    survivor.assert_store_valid()
