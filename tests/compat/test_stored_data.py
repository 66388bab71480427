"""Opens what a release stored: two daemons of one coterie and a local run, as their user left them."""

import json
import os
import sqlite3
import subprocess
import sys
import tarfile
from contextlib import closing
from pathlib import Path

import pytest

from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env, until

pytestmark = pytest.mark.daemons
RELEASES = sorted(Path(__file__).parent.glob("data-*.tgz"))
FIRST_FORMAT = [Path(__file__).with_name("data-8d7a38b.tgz")]
"""Data from 0.1.0."""
SECOND_FORMAT = [path for path in RELEASES if path not in FIRST_FORMAT]
"""Data from 0.2.0 and later, which adds environments, tasks and repositories."""
MADE_IN = "/tmp/coterie-compat"
QUIET = {"public_network": False, "local_discovery": False, "port_mapping": False, "ipfs_nodes": [], "ip_services": []}


def format_release_id(path):
    return path.name.removesuffix(".tgz")


first_format = pytest.mark.parametrize("stored", FIRST_FORMAT, ids=format_release_id, indirect=True)
second_format = pytest.mark.parametrize("stored", SECOND_FORMAT, ids=format_release_id, indirect=True)


@pytest.fixture(params=RELEASES, ids=format_release_id)
def stored(request, tmp_path):
    """The unpacked data: peers `a` and `b`, the source tree `src`, and `home/state` with a local run."""
    with tarfile.open(request.param) as archive:
        archive.extractall(tmp_path, filter="data")
    for peer in "ab":
        forget_addresses(tmp_path / peer / "coterie.db")
    for watch_list in tmp_path.glob("*/repositories.json"):  # contains absolute paths
        watch_list.write_text(watch_list.read_text().replace(MADE_IN, str(tmp_path)))
    return tmp_path


def forget_addresses(store):
    """Keeps a peer from meeting other copies of this data, which have the same keys and ports, on this machine."""
    with closing(sqlite3.connect(store)) as database, database:
        database.execute("DELETE FROM known_peer")
        database.execute("DELETE FROM known_address")
        database.execute("DELETE FROM note WHERE key = 'tcp-port'")


def test_both_daemons_have_all_that_they_had(stored):
    a, b = DaemonProcess(stored / "a", settings=QUIET), DaemonProcess(stored / "b", settings=QUIET)
    with kill_on_exit(a, b):
        a.start().wait_until_ready()
        b.start().wait_until_ready()
        runs = {run["workflow"]: run["run"] for run in a.client.runs(50)["runs"]}
        assert says(a, "success", "workflow", "status", runs["kept"])
        assert says(b, "success", "workflow", "status", runs["kept"])
        assert says(a, "cell 2", "workflow", "logs", runs["kept"])
        assert says(a, "out", "workflow", "artifacts", runs["kept"])
        assert says(a, "a.py", "workflow", "status", runs["fails"])
        assert says(a, "kept", "workflow", "registered")
        assert says(a, "TOKEN", "secret", "list")
        assert says(a, "REGION", "variable", "list")
        assert len(a.client.members()["members"]) == 2
        assert says(a, "bob", "peer", "list")
        new_run = a.submit(stored / "src/fails.yml")
        assert a.wait_until_finished(new_run)["status"] == "failure"
        a.assert_store_valid()
        b.assert_store_valid()


@second_format
def test_secrets_environments_repositories_and_tasks_are_preserved(stored):
    a = DaemonProcess(stored / "a", settings=QUIET)
    with kill_on_exit(a):
        a.start().wait_until_ready()
        secrets = query(a, "secret list")["values"]
        assert {(secret["name"], secret["repository"], secret["environment"]) for secret in secrets} == {
            ("TOKEN", "", ""),
            ("BOUND", "github.com/acme/app", ""),
            ("DEPLOY", "", "production"),
        }

        [rules] = query(a, "environment list")["environments"]
        assert (rules["name"], rules["branches"]) == ("production", ["main"])
        assert rules["approvers"] == [a.client.status()["peer"]]

        [repository] = query(a, "repository list")["repositories"]
        assert Path(repository["directory"]).resolve() == (stored / "watched.git").resolve()
        assert (repository["refs"], repository["problem"]) == (1, "")

        finished_task = query(a, "task show done-task")
        assert (finished_task["status"], finished_task["output"]) == ("success", {"twice": 4})
        queued_task = query(a, "task next --wait 20 --tag later --lease 60")["task"]
        assert (queued_task["name"], queued_task["input"]) == ("open-task", {"n": 1})


@second_format
def test_run_waiting_for_approval_succeeds_with_its_environment_secret(stored):
    a = DaemonProcess(stored / "a", settings=QUIET)
    with kill_on_exit(a):
        a.start().wait_until_ready()
        [gated] = [run["run"] for run in a.client.runs(50)["runs"] if run["workflow"] == "gated"]
        # A daemon that has just started asks the client to retry.
        approval = until(lambda: a.run_command("approve", gated), lambda result: result.code != os.EX_TEMPFAIL, 30)
        assert approval.code == 0, approval.stderr
        assert a.wait_until_finished(gated, 60)["status"] == "success"  # its only step checks the value of the secret


@first_format  # later releases already have a retention policy
def test_its_files_stay_until_the_owner_decides(stored):
    a = DaemonProcess(stored / "a", settings=QUIET)
    with kill_on_exit(a):
        a.start().wait_until_ready()
        until(lambda: says(a, "not subject to retention yet; run `coterie disk free`", "disk"), bool, 10)
        assert a.run_command("disk", "free").code == 0
        assert not says(a, "not subject to retention yet", "disk")


def test_an_execution_that_waited_goes_on(stored):
    a = DaemonProcess(stored / "a", settings=QUIET)
    with kill_on_exit(a):
        a.start().wait_until_ready()
        [waits] = [each["id"] for each in a.client.executions(50)]
        assert a.run_command("workflow", "signal", waits, "go").code == 0
        until(lambda: a.client.execution(waits)["status"], lambda status: status == "completed", 30)


def test_a_run_without_a_daemon_is_resumed(stored):
    [kept] = stored.glob("home/state/coterie/local/*/run.jsonl")
    kept.write_text(kept.read_text().replace(MADE_IN, str(stored)))  # a run names its file by the whole path
    command = [sys.executable, "-m", "coterie.cli", "workflow", "run", "--resume", "last"]
    home = make_isolated_env(stored / "home") | {"XDG_STATE_HOME": str(stored / "home/state")}
    ran = subprocess.run(command, cwd=stored / "src", env=home, capture_output=True, text=True, timeout=60, check=False)
    assert ran.returncode == 1
    assert "exit code 3" in ran.stdout + ran.stderr


def says(daemon, word, *command):
    """Tells whether a command succeeds and prints the word."""
    ended = daemon.run_command(*command)
    assert ended.code in (0, 1), ended.stderr
    return word in ended.stdout


def query(daemon, command):
    """Run a command with `--json` and return its parsed output."""
    result = daemon.run_command(*command.split(), "--json")
    assert result.code == 0, result.stderr
    return json.loads(result.stdout)
