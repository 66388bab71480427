"""A daemon in a container that denies namespaces and Landlock, as many do."""

import sys
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

WITHOUT_WALLS = (sys.executable, str(Path(__file__).parent.parent / "support" / "without_sandbox.py"))
FLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: echo done}]}}\n"


def test_walled_leaves_jobs_to_others_until_there_are_walls(tmp_path: Path) -> None:
    init_coterie(tmp_path / "a", "home")
    daemon = DaemonProcess(tmp_path / "a", wrapper=WITHOUT_WALLS, settings={"isolation": "walled"})
    (tmp_path / "ci.yml").write_text(FLOW)
    with kill_on_exit(daemon):
        status = daemon.start().wait_until_ready()
        assert (status["slots"], status["isolation"]["level"]) == (0, "none")
        run = daemon.submit(tmp_path / "ci.yml")
        assert "no eligible member is accepting jobs" in daemon.client.run(run)["jobs"][0]["reason"]
        assert "requires a sandbox, but none is available" in daemon.stop().stderr
        daemon.wrapper = ()
        assert daemon.start().wait_until_ready()["isolation"]["level"] in ("bwrap", "landlock")
        assert daemon.wait_until_finished(run)["status"] == "success"


def test_auto_runs_jobs_without_sandbox_and_says_so(tmp_path: Path) -> None:
    init_coterie(tmp_path / "a", "home")
    daemon = DaemonProcess(tmp_path / "a", wrapper=WITHOUT_WALLS, settings={"isolation": "auto"})
    (tmp_path / "ci.yml").write_text(FLOW)
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        run = daemon.submit(tmp_path / "ci.yml")
        assert daemon.wait_until_finished(run)["status"] == "success"
        log = until(lambda: b"".join(daemon.client.log(run, "a", None, False)).decode(), bool, 10.0)
        assert "Isolation: host; bwrap is not available: " in log
        assert "Fix: " in log
        assert "jobs are not isolated" in daemon.stop().stderr
