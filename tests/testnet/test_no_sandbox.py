"""Tests a daemon in a container that denies namespaces and Landlock, as many containers do."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

WITHOUT_SANDBOX = (sys.executable, str(Path(__file__).parent.parent / "support" / "without_sandbox.py"))
FLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: echo done}]}}\n"


def test_required_sandbox_keeps_jobs_queued_until_it_is_available(tmp_path: Path) -> None:
    init_coterie(tmp_path / "a", "home")
    daemon = DaemonProcess(tmp_path / "a", wrapper=WITHOUT_SANDBOX, settings={"isolation": "walled"})
    (tmp_path / "ci.yml").write_text(FLOW)
    with kill_on_exit(daemon):
        status = daemon.start().wait_until_ready()
        assert (status["slots"], status["isolation"]["level"]) == (0, "none")
        run = daemon.submit(tmp_path / "ci.yml")
        assert "no eligible machine is accepting jobs" in daemon.client.run(run)["jobs"][0]["reason"]
        assert "requires a sandbox, but none is available" in daemon.stop().stderr
        daemon.wrapper = ()
        assert daemon.start().wait_until_ready()["isolation"]["level"] in ("bwrap", "landlock")
        assert daemon.wait_until_finished(run)["status"] == "success"


def test_auto_runs_jobs_without_a_sandbox_and_warns(tmp_path: Path) -> None:
    init_coterie(tmp_path / "a", "home")
    daemon = DaemonProcess(tmp_path / "a", wrapper=WITHOUT_SANDBOX, settings={"isolation": "auto"})
    (tmp_path / "ci.yml").write_text(FLOW)
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        run = daemon.submit(tmp_path / "ci.yml")
        assert daemon.wait_until_finished(run)["status"] == "success"
        log = until(lambda: b"".join(daemon.client.log(run, "a", None, False)).decode(), bool, 10.0)
        assert "Isolation: host; bwrap is not available: " in log
        assert "Fix: " in log
        assert "jobs are not isolated" in daemon.stop().stderr


def test_a_forks_job_waits_until_the_owner_lifts_the_strict_sandbox(tmp_path: Path) -> None:
    init_coterie(tmp_path / "a", "home")
    daemon = DaemonProcess(tmp_path / "a", wrapper=WITHOUT_SANDBOX, settings={"isolation": "auto"})
    sides = {"head": {"repo": {"full_name": "someone/app"}}, "base": {"repo": {"full_name": "acme/app"}}}
    request = {"file": "ci.yml", "text": FLOW.replace("push", "pull_request"), "event": "pull_request"}
    with kill_on_exit(daemon):
        status = daemon.start().wait_until_ready()
        assert "jobs from forks and Dependabot are declined" in status["isolation"]["meaning"]
        run = daemon.client.submit({**request, "payload": {"pull_request": sides}})["run"]
        explanation = " ".join(daemon.run_command("explain", run).stdout.split())
        assert "requires the strict sandbox" in explanation
        assert "`untrusted_isolation: standard`" in explanation
        daemon.stop()
        daemon.settings = {**daemon.settings, "untrusted_isolation": "standard"}
        daemon.start().wait_until_ready()
        assert daemon.wait_until_finished(run)["status"] == "success"


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_a_local_run_warns_and_gives_the_fix(tmp_path: Path, options: tuple[str, ...]) -> None:
    (project := tmp_path / "project").mkdir()
    (project / "ci.yml").write_text(FLOW)
    state = {"XDG_STATE_HOME": "state", "COTERIE_DATA_DIR": "data", "COTERIE_SOCKET": "socket"}
    env = {**os.environ, **{name: str(tmp_path / path) for name, path in state.items()}, "COTERIE_ISOLATION": "auto"}
    command = [*WITHOUT_SANDBOX, sys.executable, "-m", "coterie", "run", "ci.yml", *options]
    result = subprocess.run(command, cwd=project, env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    assert re.search(r"warning: jobs are not isolated.*\nfix: \S", result.stderr)
    assert "restart the daemon" not in result.stderr.partition("\nfix: ")[2].splitlines()[0]
