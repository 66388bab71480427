"""Temporary machines on real daemons. `simulation/test_temporary_members.py` covers their removal."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.exec_user import WAIT_S_MAX, User, finish
from support.real_daemon import DaemonProcess, ThreeDaemonCluster, kill_on_exit, make_isolated_env, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow]


class Rented(ThreeDaemonCluster):
    def invite(self) -> str:
        return self.founder.run_command("invite", "--temporary", "--label", "spot").stdout.strip()


@pytest.mark.parametrize("count", [2, pytest.param(10, marks=pytest.mark.nightly)])
def test_machines_vanish_during_a_list_and_leave_nothing_that_waits_or_warns(tmp_path, count: int) -> None:
    cluster = Rented(tmp_path, slots=1, isolation="host", lease_s=10)
    try:
        founder, user = cluster.founder, User(cluster.founder, tmp_path / "ann")
        user.write("list", "".join(f"{number}\n" for number in range(20)))
        assert finish(user.start("--on", "spot", "--each", "list", "--", "echo"), 0)[0].count(b"\n") == 20

        gate = tmp_path / "gate"
        script = f"touch {tmp_path}/busy-$RUNNER_NAME; until [ -e {gate} ]; do sleep 0.2; done; echo $0"
        process = user.start("--each", "list", "--", "sh", "-c", script, "{}")
        for number in range(2, count):
            cluster.add(tmp_path / f"spot-{number}", cluster.invite())
        until(lambda: len(list(tmp_path.glob("busy-*"))), lambda busy: busy > count, WAIT_S_MAX)
        for daemon in cluster.daemons[1:]:
            daemon.kill()
        gate.touch()
        assert finish(process, 0)[0].split() == [b"%d" % number for number in range(20)]
        finish(user.start("--name", "kept", "--state", "state", "--", "touch", "state/file"), 0)

        until(founder.client.status, lambda status: status["vanished"] == count, WAIT_S_MAX)
        assert len(founder.client.list_voters()["voters"]) == 1
        checks = json.loads(founder.run_command("doctor", "--json").stdout)["checks"]
        assert {check["level"] for check in checks if check["name"] in ("members", "voters")} == {"ok"}
        founder.run_command("peer", "remove", "--yes", "two", "typo").assert_error(5, "typo")
        assert founder.run_command("peer", "remove", "--yes", "two", "three").stderr.count("removed t") == 2
    finally:
        cluster.kill()


CI = """
on: push
jobs:
  build:
    runs-on: founder
    steps:
      - run: echo built > file
      - {uses: actions/upload-artifact@v4, with: {name: built, path: file}}
  test:
    needs: build
    runs-on: spot
    steps:
      - {uses: actions/download-artifact@v4, with: {name: built}}
      - run: grep built file
  publish:
    runs-on: spot
    steps: [{run: 'test -n "${{ secrets.API_KEY }}"'}]
  deploy:
    runs-on: spot
    environment: production
    steps: [{run: 'true'}]
"""
PYTHON = """
import sys
from coterie import Client, task, workflow

@task(runs_on=["spot"])
def square(number):
    return number * number

@task(runs_on=["spot"])
def add(numbers):
    return sum(numbers)

@workflow
def total():
    return add(square.map(list(range(4))))

if __name__ == "__main__":
    client = Client(sys.argv[1])
    print(list(client.map(square, range(4))), client.submit(total.build(), placement="job").result())
"""


class Past:
    """A coterie with finished runs, a named state and shared secrets, which a temporary machine then joins."""

    def __init__(self, directory: Path) -> None:
        init_coterie(directory / "one", "home")
        self.directory = directory
        self.founder = DaemonProcess(directory / "one", settings={"labels": ["founder"]})
        self.spot = DaemonProcess(directory / "spot")
        self.user = User(self.founder, directory / "ann")

    def start(self) -> None:
        self.founder.start().wait_until_ready()
        script = "echo private-state > data/file; echo private-output"
        self.command = self.user.detach("--name", "ledger", "--state", "data", "--", "sh", "-c", script)
        assert self.user.read(self.command, "--follow")[0] == b"private-output\n"
        self.user.write("list", "x\ny\n")
        self.list = self.user.detach("--each", "list", "--", "sh", "-c", "echo private-$0", "{}")
        assert self.user.read(self.list, "--follow")[0] == b"private-x\nprivate-y\n"
        self.run("environment", "set", "production", "--protected", "--shared")
        self.set_secret("LIVE_KEY", "--environment", "production")
        self.set_secret("API_KEY")
        self.add(self.spot)

    def run(self, *arguments: str) -> str:
        result = self.founder.run_command(*arguments)
        assert result.code == 0, result.stderr
        return result.stdout + result.stderr

    def set_secret(self, name: str, *options: str) -> None:
        command = [sys.executable, "-m", "coterie", "--socket", self.founder.socket, "secret", "set", name, "--shared"]
        env = make_isolated_env(self.user.home)
        subprocess.run([*command, *options], input=b"made-up-key", env=env, check=True, capture_output=True)

    def add(self, daemon: DaemonProcess, *options: str) -> None:
        name = daemon.data_dir.name
        token = self.founder.run_command("invite", "--temporary", "--label", "spot", *options).stdout.strip()
        join(daemon.data_dir, token, name, (), 2)
        daemon.start().wait_until_ready()
        until(
            daemon.client.status, lambda status: status["digest"] == self.founder.client.status()["digest"], WAIT_S_MAX
        )

    def submit(self, text: str) -> str:
        (self.user.tree / "ci.yml").write_text(text)
        return self.founder.submit(self.user.tree / "ci.yml")


def start_past(directory: Path) -> Iterator[Past]:
    past = Past(directory)
    with kill_on_exit(past.founder, past.spot):
        past.start()
        yield past


@pytest.fixture(scope="module")
def past(tmp_path_factory) -> Iterator[Past]:
    yield from start_past(tmp_path_factory.mktemp("past"))


@pytest.fixture
def own_past(tmp_path: Path) -> Iterator[Past]:
    """For a test that changes the members."""
    yield from start_past(tmp_path)


def list_statuses(run) -> dict[str, str]:
    return {job["id"]: job["status"] for job in run["jobs"]}


def test_it_reads_nothing_of_the_past(past: Past, tmp_path: Path) -> None:
    for arguments in (
        ("output", past.command),
        ("output", past.list),
        ("logs", past.command),
        ("state", "download", "ledger", str(tmp_path / "copy")),
    ):
        result = past.spot.run_command(*arguments)
        assert result.code != 0, arguments
        assert "private-output\n" not in result.stdout
        assert "private-x" not in result.stdout
        assert "is temporary" in result.stderr, arguments
    assert not (tmp_path / "copy" / "file").exists()
    listing = past.spot.run_command("state", "list")
    assert "is temporary" in listing.stdout + listing.stderr


def test_it_runs_commands_lists_and_maps(past: Past) -> None:
    user = past.user
    assert user.run("--on", "spot", "--secret", "KEY", "--", "sh", "-c", "echo $RUNNER_NAME ${#KEY}")[0] == b"spot 12\n"
    user.write("inputs/a", "first\n")
    user.write("inputs/b", "second\n" * 200_000)
    assert user.run("--on", "spot", "--each-file", "inputs", "--", "uniq")[0] == b"first\nsecond\n"
    user.run("--on", "spot", "--state", "progress", "--", "touch", "progress/file")
    user.write("script.py", PYTHON)
    command = [sys.executable, "script.py", past.founder.socket]
    env = make_isolated_env(user.home)
    ended = subprocess.run(command, cwd=user.tree, env=env, capture_output=True, text=True, check=False)
    assert ended.stdout == "[0, 1, 4, 9] 14\n", ended.stderr


def test_it_gets_an_input_that_an_earlier_run_has_named(past: Past, tmp_path) -> None:
    user = User(past.founder, tmp_path / "bob")
    (user.tree / "data").write_bytes(os.urandom(2**21))
    run = user.detach("--on", "founder", "--output", "out", "cp", "data", "out/")
    past.founder.wait_until_finished(run)
    archive = b"".join(past.founder.client.artifact(run, "command.files"))
    (user.tree / "data").write_bytes(archive)
    assert user.run("--on", "spot", "--each-file", "data", "--", "wc", "-c")[0] == b"%d data\n" % len(archive)


def test_a_job_that_turns_out_to_need_more_is_left_to_other_machines(past: Past) -> None:
    earlier = past.submit("on: push\njobs: {a: {runs-on: founder, steps: [{run: 'true'}]}}")
    past.founder.wait_until_finished(earlier)
    step = f"{{uses: actions/download-artifact@v4, with: {{run-id: '{earlier}', github-token: x}}}}"
    run = past.submit(f"on: push\njobs: {{a: {{runs-on: spot, steps: [{step}]}}}}")
    found = past.founder.wait_for_run(run, lambda found: "--grant files" in json.dumps(found), WAIT_S_MAX)
    assert list_statuses(found) == {"a": "queued"}
    past.run("cancel", run)


def test_jobs_with_secrets_protection_or_state_wait_for_a_machine_that_was_granted_those(own_past: Past) -> None:
    past = own_past
    run = past.submit(CI)
    command = past.user.detach("--on", "spot", "--name", "ledger", "--state", "data", "--", "cat", "data/file")
    found = past.founder.wait_for_run(run, lambda found: list_statuses(found)["test"] == "success", WAIT_S_MAX)
    reasons = {job["id"]: job["reason"] for job in found["jobs"] if job["status"] == "queued"}
    assert reasons.keys() == {"publish", "deploy"}
    assert "--grant secrets" in reasons["publish"]
    assert "--grant protected" in reasons["deploy"]
    assert "--grant state" in past.founder.client.run(command)["jobs"][0]["reason"]
    removal = past.run("peer", "remove", "--yes", "spot")
    assert "LIVE_KEY" not in removal
    assert "API_KEY" not in removal

    trusted = DaemonProcess(past.directory / "trusted")
    with kill_on_exit(trusted):
        past.add(trusted, "--grant", "all")
        assert past.founder.wait_until_finished(run, WAIT_S_MAX)["status"] == "success"
        assert past.user.read(command, "--follow")[0] == b"private-state\n"
        assert trusted.run_command("output", past.command).stdout == "private-output\n"
        granted = {member["name"]: member["privileges"] for member in past.founder.client.members()["members"]}
        assert granted == {"one": [], "trusted": ["files", "protected", "secrets", "state"]}
