"""A job that takes machines down, on three real daemons."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.client.calls.client import Document
from coterie_protocols.errors import UserError
from support.real_daemon import DaemonProcess, ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

RUN_S_MAX = 120.0
WAITS = "on: push\njobs: {deadly: {runs-on: ubuntu-latest, steps: [{run: echo last words; sleep 600}]}}\n"


@pytest.fixture
def three(tmp_path: Path) -> Iterator[ThreeDaemonCluster]:
    """Three daemons that leave a killed one the time to say so before they go on with its jobs."""
    three = ThreeDaemonCluster(tmp_path, lease_s=60.0)
    try:
        yield three
    finally:
        three.kill()


def agreed_job(three: ThreeDaemonCluster, run: str) -> Document:
    """The one job of a run, once all daemons see it alike; before that, two may have begun it."""

    def seen_by(daemon: DaemonProcess) -> Document | None:
        try:
            job: Document = daemon.client.run(run)["jobs"][0]
        except UserError:
            return None
        return {key: job[key] for key in ("status", "peer", "attempt")}

    views = [seen_by(daemon) for daemon in three.daemons]
    return views[0] if views[0] is not None and all(view == views[0] for view in views) else {}


def test_a_job_during_which_two_daemons_were_killed_is_not_tried_a_third_time(
    three: ThreeDaemonCluster, tmp_path: Path
) -> None:
    (tmp_path / "deadly.yml").write_text(WAITS)
    run = three.founder.submit(tmp_path / "deadly.yml")
    left = list(three.daemons)
    for attempt in (1, 2):
        running = {"status": "running", "attempt": attempt}.items()
        until(lambda: agreed_job(three, run), lambda job, wanted=running: wanted <= job.items(), RUN_S_MAX)
        victim = three.find_job_daemon(three.founder.client.run(run), "deadly")
        until(  # a claim alone takes no machine down
            lambda holder=victim: holder.run_command("workflow", "logs", run, "deadly").stdout,
            lambda log: "last words" in log.splitlines(),
            RUN_S_MAX,
        )
        left.remove(victim)
        victim.stop(signal.SIGKILL)
        victim.settings = {**victim.settings, "slots": 0}  # so that the next one is another
        victim.start().wait_until_ready()
    (last,) = left
    (job,) = last.wait_until_finished(run, RUN_S_MAX)["jobs"]
    assert (job["status"], job["attempt"], job["peer"]) == ("failure", 3, last.client.status()["peer"])
    for daemon in three.daemons:
        assert (daemon.data_dir.name in job["reason"]) == (daemon is not last), job["reason"]
    assert f"coterie rerun {run} --failed" in last.run_command("workflow", "status", run).stdout
    assert "last words" in last.run_command("workflow", "logs", run, "deadly").stdout

    again = last.run_command("rerun", run, "--failed")
    assert again.code == 0, again.stderr
    last.wait_for_run(again.stdout.strip(), lambda it: it["jobs"][0]["status"] == "running", RUN_S_MAX)
    assert last.stop().code == 0
    assert not list((last.data_dir / "unfinished").iterdir()), "who is stopped properly blames nobody"
