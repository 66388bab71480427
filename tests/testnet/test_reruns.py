"""Tests rerunning a failed run from another member, on three real daemons of which one is killed."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.real_daemon import ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

RUN_S_MAX = 120.0
FLOW = """
on: push
jobs:
  make:
    runs-on: ubuntu-latest
    outputs: {names: '["x", "y"]'}
    steps:
      - run: echo make >> HERE/ran; echo precious > made.txt
      - uses: actions/upload-artifact@v4
        with: {name: made, path: made.txt}
  test:
    needs: make
    runs-on: ubuntu-latest
    strategy: {fail-fast: false, matrix: {name: "${{ fromJSON(needs.make.outputs.names) }}"}}
    steps:
      - run: echo ${{ matrix.name }} ${{ github.run_attempt }} >> HERE/ran
      - run: test ${{ matrix.name }} = x || test -e HERE/fixed
      - run: until test ${{ github.run_attempt }} = 1 || test -e HERE/go; do sleep 0.1; done
  ship:
    needs: test
    runs-on: ubuntu-latest
    steps:
      - uses: actions/download-artifact@v4
        with: {name: made}
      - run: echo "ship $(cat made.txt)" >> HERE/ran
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ThreeDaemonCluster]:
    """A cluster of three daemons, killed after the test."""
    cluster = ThreeDaemonCluster(tmp_path)
    try:
        yield cluster
    finally:
        cluster.kill()


@pytest.mark.usefixtures("short_leases")
def test_rerun_skips_successful_jobs_when_a_daemon_is_killed(cluster: ThreeDaemonCluster, tmp_path: Path) -> None:
    file, ran = tmp_path / "flow.yml", tmp_path / "ran"
    file.write_text(FLOW.replace("HERE", str(tmp_path)))
    first, second, third = cluster.daemons
    run = first.submit(file)
    assert first.wait_until_finished(run, RUN_S_MAX)["status"] == "failure"
    assert set(ran.read_text().splitlines()) == {"make", "x 1", "y 1"}
    (blob,) = (str(artifact["blob"]) for artifact in first.client.artifacts(run)["artifacts"])
    blob_paths = [daemon.data_dir / "blobs" / blob[-2:] / blob for daemon in cluster.daemons]
    until(lambda: sum(path.exists() for path in blob_paths), lambda copies: copies > 1, RUN_S_MAX)

    ran.unlink()
    (tmp_path / "fixed").touch()
    assert second.wait_until_finished(run, RUN_S_MAX)["status"] == "failure"
    result = second.run_command("workflow", "rerun", run, "--failed")
    assert result.code == 0, result.stderr
    rerun = result.stdout.strip()
    until(ran.exists, bool, RUN_S_MAX)
    for daemon in cluster.daemons:  # the survivors must know the claim before its holder is killed
        claimed = daemon.wait_for_run(
            rerun, lambda it: any(job["id"] == "test (y)" and job["peer"] for job in it["jobs"]), RUN_S_MAX
        )
    victim = cluster.find_job_daemon(claimed, "test (y)")
    victim.stop(signal.SIGKILL)
    (tmp_path / "go").touch()
    survivor = next(daemon for daemon in (third, second) if daemon is not victim)
    view = survivor.wait_until_finished(rerun, RUN_S_MAX)
    assert (view["status"], view["rerun_of"], view["run_attempt"]) == ("success", run, 2)
    assert [job["kept_from"] for job in view["jobs"]] == [run, run, None, None]
    lines = ran.read_text().splitlines()  # an attempt may run twice, but reused jobs never run
    assert ({line.split()[0] for line in lines}, lines[0], lines[-1]) == ({"y", "ship"}, "y 2", "ship precious")
    assert "echo make" in survivor.run_command("workflow", "logs", rerun, "make").stdout
