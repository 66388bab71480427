"""Tests a job that repeatedly crashes its machine, on three real daemons."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.client.calls.client import Document
from coterie_protocols.errors import UserError
from support.real_daemon import DaemonProcess, ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

RUN_S_MAX = 120.0
WORKFLOW = "on: push\njobs: {deadly: {runs-on: ubuntu-latest, steps: [{run: echo last words; sleep 600}]}}\n"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ThreeDaemonCluster]:
    """Three daemons with leases long enough for a killed daemon to restart and report its crash."""
    cluster = ThreeDaemonCluster(tmp_path)
    try:
        yield cluster
    finally:
        cluster.kill()


def get_agreed_job(cluster: ThreeDaemonCluster, run: str) -> Document:
    """Return the run's only job if all daemons agree on it, or else {}. Until then, two may have started it."""

    def seen_by(daemon: DaemonProcess) -> Document | None:
        try:
            job: Document = daemon.client.run(run)["jobs"][0]
        except UserError:
            return None
        return {key: job[key] for key in ("status", "peer", "attempt")}

    views = [seen_by(daemon) for daemon in cluster.daemons]
    return views[0] if views[0] is not None and all(view == views[0] for view in views) else {}


def test_job_is_not_retried_after_crashing_two_daemons(cluster: ThreeDaemonCluster, tmp_path: Path) -> None:
    (tmp_path / "deadly.yml").write_text(WORKFLOW)
    run = cluster.founder.submit(tmp_path / "deadly.yml")
    survivors = list(cluster.daemons)
    for attempt in (1, 2):
        running = {"status": "running", "attempt": attempt}.items()
        until(lambda: get_agreed_job(cluster, run), lambda job, expected=running: expected <= job.items(), RUN_S_MAX)
        victim = cluster.find_job_daemon(cluster.founder.client.run(run), "deadly")
        until(  # a job that is only claimed is not blamed for a crash
            lambda holder=victim: holder.run_command("workflow", "logs", run, "deadly").stdout,
            lambda log: "last words" in log.splitlines(),
            RUN_S_MAX,
        )
        survivors.remove(victim)
        victim.stop(signal.SIGKILL)
        victim.settings = {**victim.settings, "slots": 0}  # forces the next attempt onto another daemon
        victim.start().wait_until_ready()
    (last,) = survivors
    (job,) = last.wait_until_finished(run, RUN_S_MAX)["jobs"]
    assert (job["status"], job["attempt"], job["peer"]) == ("failure", 3, last.client.status()["peer"])
    for daemon in cluster.daemons:
        assert (daemon.data_dir.name in job["reason"]) == (daemon is not last), job["reason"]
    assert f"coterie rerun {run} --failed" in last.run_command("workflow", "status", run).stdout
    assert "last words" in last.run_command("workflow", "logs", run, "deadly").stdout

    rerun = last.run_command("rerun", run, "--failed")
    assert rerun.code == 0, rerun.stderr
    last.wait_for_run(rerun.stdout.strip(), lambda it: it["jobs"][0]["status"] == "running", RUN_S_MAX)
    assert last.stop().code == 0
    assert not list((last.data_dir / "unfinished").iterdir()), "a graceful stop is not recorded as a crash"
