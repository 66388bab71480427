"""Tests a daemon in a container that denies namespaces and Landlock, as many containers do."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.exec_user import User, finish
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env, until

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


@pytest.mark.slow
def test_jobs_of_other_machines_wait_until_the_owner_accepts_that(tmp_path: Path) -> None:
    init_coterie(tmp_path / "laptop", "home")
    laptop = DaemonProcess(tmp_path / "laptop", settings={"slots": 0})
    bare = DaemonProcess(tmp_path / "bare", wrapper=WITHOUT_SANDBOX, settings={"isolation": "auto"})
    (tmp_path / "ci.yml").write_text(FLOW)
    with kill_on_exit(laptop, bare):
        laptop.start().wait_until_ready()
        token = laptop.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(bare.data_dir, token, "bare", (), 2)
        assert "runs no jobs of other machines" in bare.start().wait_until_ready()["isolation"]["problem"]
        until(lambda: laptop.run_command("peer", "list").stdout, lambda table: "no sandbox" in table, 30.0)
        foreign, own = laptop.submit(tmp_path / "ci.yml"), bare.submit(tmp_path / "ci.yml")
        assert bare.wait_until_finished(own)["status"] == "success"
        [job] = laptop.client.run(foreign)["jobs"]
        assert job["status"] == "queued"
        assert "bare has no sandbox, so it runs only its own jobs" in job["reason"]
        user = User(laptop, tmp_path / "ann")
        user.write("list", "x\n")
        commands = [user.start("--", "echo", "x"), user.start("--each", "list", "--", "echo")]
        for command in commands:
            assert any(b"no sandbox" in line for line in command.stderr)
        bare.stop()
        bare.settings = {**bare.settings, "isolation": "host"}
        bare.start().wait_until_ready()
        assert laptop.wait_until_finished(foreign)["status"] == "success"
        assert [finish(command, 0)[0] for command in commands] == [b"x\n", b"x\n"]
        assert "no sandbox" not in laptop.run_command("peer", "list").stdout


@pytest.mark.slow
def test_the_machines_of_a_testnet_run_each_others_jobs(tmp_path: Path) -> None:
    (project := tmp_path / "project").mkdir()
    (project / "README").touch()

    def run(*arguments: str) -> subprocess.CompletedProcess:
        command, env = [*WITHOUT_SANDBOX, sys.executable, "-m", "coterie", *arguments], make_isolated_env(tmp_path)
        options = {"cwd": project, "env": env, "stdin": subprocess.DEVNULL, "text": True, "timeout": 100}
        return subprocess.run(command, capture_output=True, check=False, **options)

    directory = ("--dir", str(tmp_path / "net"))
    try:
        started = run("testnet", "up", "--peers", "2", "--json", *directory)
        assert started.returncode == 0, started.stderr
        assert "the testnet has `isolation: host`" in started.stderr
        first, second = json.loads(started.stdout)["peers"]
        for submitter, machine in ((first, second), (second, first)):
            result = run("--socket", submitter["socket"], "exec", "--on", machine["name"], "--", "true")
            assert result.returncode == 0, result.stderr
    finally:
        run("testnet", "down", *directory)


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
