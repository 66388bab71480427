"""Tests that debug a job on another machine, with real daemons."""

import json
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.features.agents import debugging, tools
from support.real_daemon import START_S_MAX, DaemonProcess, ProcessResult, kill_on_exit, until

pytestmark = pytest.mark.daemons

OFFLINE_SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False}
WORKFLOW = """
on: push
jobs:
  test:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: echo once >> "$RUNNER_TEMP/installed"
      - name: Check
        run: grep fixed answer.txt
        env: {TOKEN: "${{ secrets.TOKEN }}"}
      - run: test "$(cat "$RUNNER_TEMP/installed")" = once
"""
CACHING_WORKFLOW = """
on: push
jobs:
  build:
    runs-on: ubuntu-latest
    steps:
      - {id: cache, uses: actions/cache@v4, with: {path: built, key: built}}
      - run: echo hit=${{ steps.cache.outputs.cache-hit }} | tee built
"""


@dataclass
class Team:
    """An admin, a member that only runs jobs, and one that only submits them from the work tree `tree`."""

    admin: DaemonProcess
    server: DaemonProcess
    laptop: DaemonProcess
    tree: Path

    def submit(self, *options: str, member: DaemonProcess | None = None) -> str:
        (self.tree / "answer.txt").write_text("broken\n")
        result = (member or self.laptop).run_command("submit", self.tree / "ci.yml", "--no-wait", *options)
        assert result.code == 0, result.stderr
        return result.stdout.strip()

    def shell(self, *arguments: str | Path) -> ProcessResult:
        return self.laptop.run_command("shell", *arguments)


@pytest.fixture(scope="module")
def team(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Team]:
    directory = tmp_path_factory.mktemp("debug")
    (tree := directory / "app").mkdir()
    (tree / "ci.yml").write_text(WORKFLOW)
    for command in ("init -q", "add .", "-c user.name=a -c user.email=a@example.org commit -qm first"):
        subprocess.run(["git", *command.split()], cwd=tree, check=True)
    init_coterie(directory / "admin", "home")
    admin, server, laptop = (
        DaemonProcess(directory / name, settings={**OFFLINE_SETTINGS, "slots": slots})
        for name, slots in (("admin", 0), ("server", 2), ("laptop", 0))
    )
    with kill_on_exit(admin, server, laptop):
        admin.start().wait_until_ready()
        for daemon, role in ((server, "work"), (laptop, "submit")):
            token = admin.client.invite({"roles": [role], "uses": 1, "valid_s": 600.0})["token"]
            join(daemon.data_dir, token, daemon.data_dir.name, (), 0)
            daemon.start()
        for daemon in (server, laptop):
            daemon.wait_until_ready()
            until(daemon.client.status, lambda status: status["connected"] == 2 and status["voters"], START_S_MAX)
        yield Team(admin, server, laptop, tree)


def test_a_job_on_another_machine_is_inspected_fixed_and_retried(team: Team) -> None:
    run = team.submit("--pause-on-failure")
    inspected = team.shell(run, "--", "sh", "-c", "cat answer.txt; echo problem >&2; exit 7")
    assert (inspected.code, inspected.stdout, inspected.stderr.splitlines()[-1]) == (7, "broken\n", "problem")
    for command in (("status",), ("status", run), ("top",)):
        assert f"coterie shell {run[:12]} test" in team.laptop.run_command(*command).stdout
    until(team.admin.client.status, lambda status: status["pauses"], START_S_MAX)
    assert team.admin.run_command("shell", run, "test", "--", "true").code == 0
    team.server.run_command("shell", run, "--", "true").assert_error(4, "only an admin or the machine", "(laptop)")
    (team.tree / "answer.txt").write_text("fixed\n")
    retried = team.shell(run, "--retry", "--tree", team.tree)
    assert (retried.code, team.laptop.client.run(run)["status"]) == (0, "success"), retried
    shells = json.loads(team.server.run_command("policy", "log", "--json").stdout)["shells"]
    assert [shell["action"] for shell in shells][:2] == ["retry with changes", "command: true"]
    team.shell(run, "--", "true").assert_error(5, "has ended")


def test_an_agent_debugs_a_rerun_without_seeing_its_secrets(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_SOCKET", str(team.laptop.socket))
    monkeypatch.chdir(team.tree)
    team.laptop.wait_until_finished(first := team.submit("--secret", "TOKEN=hunter2-hunter2"))
    tools.rerun(first, debug=True)
    assert 'paused at the failed step "Check"' in tools.wait_for_run("last")
    assert "exit code 0; output, quoted:\n| 15 ***\n" in debugging.run_in_job("last", 'echo "${#TOKEN} $TOKEN"')
    assert debugging.run_in_job("last", "sleep 60", seconds=1).startswith("interrupted after 1 s")
    (team.tree / "answer.txt").write_text("fixed\n")
    debugging.resume_job("last")
    assert ": success" in tools.wait_for_run("last")


def test_a_member_cannot_attach_to_the_debug_run_of_another(team: Team) -> None:
    run = team.submit("--pause-on-failure", "--placement", "run", member=team.admin)
    until(team.laptop.client.status, lambda status: status["pauses"], START_S_MAX)
    team.shell(run, "--", "true").assert_error(4, "only an admin or the machine")
    team.shell(run, "--fail").assert_error(4, "only an admin or the machine")
    assert team.admin.run_command("shell", run, "test", "--fail").code == 1


def test_a_debug_run_saves_no_caches(team: Team) -> None:
    (file := team.tree.parent / "cache.yml").write_text(CACHING_WORKFLOW)
    logs: list[str] = []
    for options in (("--pause-on-failure",), (), ()):
        run = team.laptop.run_command("submit", file, "--no-wait", *options).stdout.strip()
        assert team.laptop.wait_until_finished(run)["status"] == "success"
        logs.append(team.laptop.run_command("logs", run).stdout)
    assert ["hit=true" in log for log in logs] == [False, False, True]


@pytest.mark.nightly
def test_a_pause_ends_at_its_time_limit_or_with_a_drain(team: Team) -> None:
    assert team.laptop.wait_until_finished(team.submit("--pause-for", "1s"))["status"] == "failure"
    run = team.submit("--pause-on-failure")
    assert team.shell(run, "--", "true").code == 0
    assert team.server.run_command("peer", "drain").code == 0
    assert team.laptop.wait_until_finished(run)["status"] == "failure"
    assert "the machine is draining" in team.laptop.run_command("logs", run).stdout
    team.server.run_command("peer", "drain", "--end")
