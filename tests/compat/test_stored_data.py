"""Tests that data stored by earlier releases still opens: two daemons of one coterie, and a local run."""

import json
import os
import platform
import sqlite3
import subprocess
import sys
import tarfile
from contextlib import ExitStack, closing, contextmanager
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

from coterie import Client
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env, until

pytestmark = pytest.mark.daemons
RELEASES = sorted(Path(__file__).parent.glob("data-*.tgz"))
FIRST_FORMAT = [Path(__file__).with_name("data-8d7a38b.tgz")]
"""Data from 0.1.0."""
SECOND_FORMAT = [path for path in RELEASES if path not in FIRST_FORMAT]
"""Data from 0.2.0 and later, which adds environments, tasks and repositories."""
THIRD_FORMAT = [path for path in SECOND_FORMAT if path.name != "data-49ce020.tgz"]
"""Data from 0.3.0 and later, which adds voters, final results, shared secrets and added repositories."""
FOURTH_FORMAT = [path for path in THIRD_FORMAT if path.name != "data-c6ffc08.tgz"]
"""Data from 0.4.0 and later, which adds test reports, reused results, deployments and OpenID Connect keys."""
FIFTH_FORMAT = [path for path in FOURTH_FORMAT if path.name != "data-3e4402d.tgz"]
"""Data from 0.5.0 and later, which adds servers, shared settings, the values of patterns, and images."""
SIXTH_FORMAT = [path for path in FIFTH_FORMAT if path.name != "data-e10bac1.tgz"]
"""Data from 0.6.0 and later, which adds commands, distributed maps and named states."""
SEVENTH_FORMAT = [path for path in SIXTH_FORMAT if path.name != "data-ea651a0.tgz"]
"""Data from 0.7.0 and later, which adds lists with large results, records, changes and schedules."""
LAST_RELEASE = Path(__file__).with_name("data-6c74a5a.tgz")
ORIGINAL_DIR = "/tmp/coterie-compat"
KEY_SET = ".well-known/jwks.json"
OFFLINE_SETTINGS = {
    "public_network": False,
    "local_discovery": False,
    "port_mapping": False,
    "ipfs_nodes": [],
    "ip_services": [],
}


def format_release_id(path):
    return path.name.removesuffix(".tgz")


def releases(paths):
    parameters = [pytest.param(path, marks=pytest.mark.smoke if path == LAST_RELEASE else ()) for path in paths]
    return pytest.mark.parametrize("release", parameters, ids=format_release_id)


class Coterie(NamedTuple):
    """The two running daemons of a release's data."""

    directory: Path
    a: DaemonProcess
    b: DaemonProcess


@pytest.fixture(scope="module")
def open_coterie(tmp_path_factory):
    """Start the daemons of each release once. The tests add runs, but none changes what another reads."""

    @cache
    def start(release):
        directory = unpack(release, tmp_path_factory.mktemp("stored"))
        return stack.enter_context(run_daemons(directory))

    with ExitStack() as stack:
        yield start


@contextmanager
def run_daemons(directory, **settings):
    """Start both daemons, and wait until they have met. Until then, each takes the other for the stored release."""
    a = DaemonProcess(directory / "a", settings=OFFLINE_SETTINGS | settings)
    with kill_on_exit(a):
        addresses = a.start().wait_until_ready()["addresses"]
        b = DaemonProcess(
            directory / "b", options=("--name", "bob"), settings=OFFLINE_SETTINGS | settings | {"bootstrap": addresses}
        )
        with kill_on_exit(b):
            b.start().wait_until_ready()
            for daemon in (a, b):
                until(daemon.client.status, lambda status: status["connected"] and not status["to_upgrade"], 30)
            yield Coterie(directory, a, b)


def unpack(release, directory):
    """Unpack the data: peers `a` and `b`, the source tree `src`, and `home/state` with a local run."""
    with tarfile.open(release) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # missing in Debian 12's Python 3.11.2
        archive.extractall(directory)
    for peer in "ab":
        clear_addresses(directory / peer / "coterie.db")
    for watch_list in directory.glob("*/*repositories.json"):  # contains absolute paths
        watch_list.write_text(watch_list.read_text().replace(ORIGINAL_DIR, str(directory)))
    return directory


def clear_addresses(store):
    """Stop a peer from connecting to other copies of this data on this machine, which use the same keys and ports."""
    with closing(sqlite3.connect(store)) as database, database:
        database.execute("DELETE FROM known_peer")
        database.execute("DELETE FROM known_address")
        database.execute("DELETE FROM note WHERE key = 'tcp-port'")


@releases(RELEASES)
def test_runs_logs_secrets_and_members_are_preserved(release, open_coterie):
    stored, a, b = open_coterie(release)
    runs = {run["workflow"]: run["run"] for run in a.client.runs(50)["runs"]}
    assert output_contains(a, "success", "workflow", "status", runs["kept"])
    assert output_contains(b, "success", "workflow", "status", runs["kept"])
    assert output_contains(a, "cell 2", "workflow", "logs", runs["kept"])
    assert output_contains(a, "out", "workflow", "artifacts", runs["kept"])
    assert output_contains(a, "a.py", "workflow", "status", runs["fails"])
    assert output_contains(a, "kept", "workflow", "registered")
    assert output_contains(a, "TOKEN", "secret", "list")
    assert output_contains(a, "REGION", "variable", "list")
    assert len(a.client.members()["members"]) == 2
    assert output_contains(a, "bob", "peer", "list")
    new_run = a.submit(stored / "src/fails.yml")
    assert a.wait_until_finished(new_run)["status"] == "failure"
    a.assert_store_valid()
    b.assert_store_valid()


@releases(SECOND_FORMAT)
def test_secrets_environments_repositories_and_tasks_are_preserved(release, open_coterie):
    stored, a, _ = open_coterie(release)
    secrets = [secret for secret in query(a, "secret list")["values"] if not secret["is_shared"]]
    assert {(secret["name"], secret["repository"], secret["environment"]) for secret in secrets} == {
        ("TOKEN", "", ""),
        ("BOUND", "github.com/acme/app", ""),
        ("DEPLOY", "", "production"),
    }

    [rules] = query(a, "environment list")["environments"]
    assert (rules["name"], rules["branches"]) == ("production", ["main"])
    assert rules["approvers"] == [a.client.status()["peer"]]

    repositories = query(a, "repository list")["repositories"]
    [repository] = [each for each in repositories if each["mode"] == "watched" and each["directory"]]
    assert Path(repository["directory"]).resolve() == (stored / "watched.git").resolve()
    assert (repository["refs"], repository["problem"]) == (1, "")

    finished_task = query(a, "task show done-task")
    assert (finished_task["status"], finished_task["output"]) == ("success", {"twice": 4})
    queued_task = query(a, "task next --wait 20 --tag later --lease 60")["task"]
    assert (queued_task["name"], queued_task["input"]) == ("open-task", {"n": 1})


@releases(SECOND_FORMAT)
def test_run_waiting_for_approval_succeeds_with_its_environment_secret(release, open_coterie):
    _, a, _ = open_coterie(release)
    [gated] = [run["run"] for run in a.client.runs(50)["runs"] if run["workflow"] == "gated"]
    # A daemon that has just started asks the client to retry.
    approval = until(lambda: a.run_command("approve", gated), lambda result: result.code != os.EX_TEMPFAIL, 30)
    assert approval.code == 0, approval.stderr
    assert a.wait_until_finished(gated, 60)["status"] == "success"  # its only step checks the value of the secret


@releases(THIRD_FORMAT)
def test_final_results_voters_and_shared_secrets_are_preserved(release, open_coterie):
    _, a, b = open_coterie(release)
    *_, shipment = [run["run"] for run in a.client.runs(50)["runs"] if run["workflow"] == "shipment"]
    status = query(a, f"workflow status {shipment}")
    assert (status["status"], status["finality"]) == ("success", "final")
    assert output_contains(a, "number 1 fence", "workflow", "logs", shipment)
    for daemon in (a, b):
        voters = query(daemon, "voters list")
        assert voters["named"]
        assert [voter["peer"] for voter in voters["voters"]] == [a.client.status()["peer"]]
        secrets = query(daemon, "secret list")["values"]
        assert [secret["name"] for secret in secrets if secret["is_shared"] and not secret["is_pattern"]] == ["SHARED"]


@releases(THIRD_FORMAT)
def test_added_repository_keeps_its_secret_and_run_numbers(release, open_coterie):
    def list_shipments():
        return {run["run"] for run in a.client.runs(50)["runs"] if run["workflow"] == "shipment"}

    stored, a, _ = open_coterie(release)
    old_runs = list_shipments()
    git = ["git", "-C", stored / "shop", "-c", "user.name=x", "-c", "user.email=x@example.com"]
    for arguments in (["commit", "--allow-empty", "-m", "next"], ["push", stored / "shop.git", "main"]):
        subprocess.run([*git, *arguments], env=make_isolated_env(stored / "home"), capture_output=True, check=True)
    [new_run] = until(lambda: list_shipments() - old_runs, bool, 90)
    assert a.wait_until_finished(new_run, 60)["status"] == "success"  # its only step checks the value of the secret
    number = 4 if (stored / "fourth-format").exists() else 2
    assert output_contains(a, f"number {number} fence", "workflow", "logs", new_run)


@releases(FOURTH_FORMAT)
def test_failed_tests_reused_results_deployments_and_issuer_keys_are_preserved(release, open_coterie):
    stored, a, _ = open_coterie(release)
    *_, checked, _ = [run["run"] for run in a.client.runs(50)["runs"] if run["workflow"] == "checked"]  # the second
    assert output_contains(a, "kept_test", "workflow", "status", checked)
    assert [job["reuse"] for job in query(a, f"workflow status {checked}")["jobs"]].count("reused") == 1
    assert any(repository["reuses_results"] for repository in query(a, "repository list")["repositories"])
    assert output_contains(a, "staging", "list", "--deployments", "--repository", "shop")

    export = until(
        lambda: a.run_command("oidc", "--export", str(stored / "again")),
        lambda result: result.code != os.EX_TEMPFAIL,
        30,
    )
    assert export.code == 0, export.stderr
    assert (stored / "again" / KEY_SET).read_bytes() == (stored / "public" / KEY_SET).read_bytes()


@releases(FIFTH_FORMAT)
def test_servers_shared_settings_patterns_and_images_are_preserved(release, open_coterie):
    _, a, b = open_coterie(release)
    servers = [member["peer"] for member in a.client.members()["members"] if "server" in member["roles"]]
    assert servers == [a.client.status()["peer"]]
    assert output_contains(a, "https://ci.example.org", "config", "--current", "--json")
    [secret] = [secret for secret in query(b, "secret list")["values"] if secret["is_pattern"]]
    assert secret["name"] == "WIDE"
    assert secret["repository"] == "git.example.org/acme/*"
    assert output_contains(b, "ubuntu-22.04", "image", "list")


@pytest.mark.needs_sandbox
@pytest.mark.skipif(platform.machine() != "x86_64", reason="the stored image is for x64")
@releases(FIFTH_FORMAT)
def test_stored_image_runs_a_job(release, tmp_path):
    with run_daemons(unpack(release, tmp_path), isolation="bwrap") as (stored, a, _):
        run = a.submit(stored / "src/pictured.yml")
        assert a.wait_until_finished(run, 120)["status"] == "success"
        assert output_contains(a, "the tiny one", "workflow", "logs", run)


@releases(SIXTH_FORMAT)
def test_output_and_files_of_a_command_and_a_map_are_preserved(release, open_coterie):
    stored, a, _ = open_coterie(release)
    output = resume_command(stored, a, (stored / "finished.id").read_text().strip(), "--output", "out/")
    assert output == "FILE 1\nFILE 2\nFILE 3\n"
    assert (stored / "batch/out/2.txt").read_text() == "FILE 2\n"

    rows = Client(a.socket).run((stored / "map.id").read_text().strip()).result()
    assert [row["square"] for row in rows] == [number**2 for number in range(12)]
    assert Path(rows[11]["file"]).read_text() == "121"


@pytest.mark.parametrize("release", SEVENTH_FORMAT, ids=format_release_id)
def test_failed_command_repeats_only_its_failed_item(release, open_coterie):
    stored, a, _ = open_coterie(release)
    output = resume_command(stored, a, (stored / "half.id").read_text().strip())
    assert output.splitlines() == [f"{item} try {2 if item == 7 else 1}" for item in range(1, 21)]


def test_failed_batches_are_read_and_their_remaining_items_can_be_run(open_coterie):
    stored, a, _ = open_coterie(Path(__file__).with_name("data-ea651a0.tgz"))
    run = (stored / "half.id").read_text().strip()
    a.run_command("exec", "--resume", run).assert_error(2, "--failed rest.txt", "--each rest.txt")
    a.run_command("rerun", run).assert_error(2, "has batches")
    result = a.run_command("output", run, "--failed", stored / "rest.txt")
    assert result.stdout.splitlines() == [f"{item} try 1" for item in range(1, 21) if item != 7]
    assert run_in(stored / "batch", a, "exec", "--each", stored / "rest.txt", "echo") == "7\n"


@pytest.mark.parametrize("release", SIXTH_FORMAT, ids=format_release_id)
def test_scheduled_command_continues_its_named_state(release, open_coterie):
    stored, a, _ = open_coterie(release)
    query(a, "trigger workflow_dispatch -w tally")
    assert resume_command(stored, a, "tally") == "night 2\n"


@releases(SEVENTH_FORMAT)
def test_large_results_records_and_changes_of_lists_are_preserved(release, open_coterie):
    stored, a, _ = open_coterie(release)
    lists = stored / "lists"
    run_in(lists, a, "output", (stored / "large.id").read_text().strip(), "--output", "copies/")
    assert (lists / "copies/large.txt").read_bytes() == (lists / "in/large.txt").read_bytes()

    (lists / "in/4.txt").write_text("file 4\n")
    options = ("--each-file", "in/*.txt", "--done", "files.done", "--output", "out/")
    command = ("sh", "-c", 'cp "$1" out/; head -n 1 "$1"', "sh", "{}")
    assert run_in(lists, a, "exec", *options, "--", *command) == "file 4\n"

    run_in(lists, a, "output", (stored / "branch.id").read_text().strip(), "--branch", "again")
    env = make_isolated_env(stored / "home")
    assert subprocess.check_output(["git", "show", "again/2:note"], cwd=lists, env=env) == b"edit 2\n"


@pytest.mark.parametrize("release", SEVENTH_FORMAT, ids=format_release_id)
def test_scheduled_lists_keep_their_records_and_files(release, open_coterie):
    stored, a, _ = open_coterie(release)
    query(a, "trigger -w nightly")
    pages = run_in(stored / "lists", a, "output", "nightly", "--follow").splitlines()
    assert [page for page in pages if page not in ("page 0", "page 1", "page 2")] == ["page 9"]

    query(a, "trigger -w files")
    assert run_in(stored / "lists", a, "output", "files", "--follow") == "file 1\nfile 2\n"


@releases(FIRST_FORMAT)  # later releases already have a retention policy
def test_old_files_are_retained_until_disk_free_is_run(release, open_coterie):
    _, a, _ = open_coterie(release)
    until(lambda: output_contains(a, "not subject to retention yet; run `coterie disk free`", "disk"), bool, 10)
    assert a.run_command("disk", "free").code == 0
    assert not output_contains(a, "not subject to retention yet", "disk")


@releases(RELEASES)
def test_waiting_execution_resumes_after_a_signal(release, open_coterie):
    _, a, _ = open_coterie(release)
    [execution_id] = [execution["id"] for execution in a.client.executions(50)]
    assert a.run_command("workflow", "signal", execution_id, "go").code == 0
    until(lambda: a.client.execution(execution_id)["status"], lambda status: status == "completed", 30)


@releases(RELEASES)
def test_local_run_can_be_resumed(release, tmp_path):
    stored = unpack(release, tmp_path)
    [journal] = stored.glob("home/state/coterie/local/*/run.jsonl")
    journal.write_text(journal.read_text().replace(ORIGINAL_DIR, str(stored)))  # the journal contains absolute paths
    command = [sys.executable, "-m", "coterie.cli", "workflow", "run", "--resume", "last"]
    env = make_isolated_env(stored / "home") | {"XDG_STATE_HOME": str(stored / "home/state")}
    result = subprocess.run(
        command, cwd=stored / "src", env=env, capture_output=True, text=True, timeout=60, check=False
    )
    assert result.returncode == 1
    assert "exit code 3" in result.stdout + result.stderr


def resume_command(stored, daemon, *arguments):
    """Run `exec --resume` in the directory of the stored commands, and return its output."""
    return run_in(stored / "batch", daemon, "exec", "--resume", *arguments)


def run_in(directory, daemon, *arguments):
    """Run a command in one of the stored directories, and return its output."""
    command = [sys.executable, "-m", "coterie.cli", "--socket", daemon.socket, *arguments]
    env = make_isolated_env(directory.parent / "home")
    result = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


def output_contains(daemon, text, *command):
    """Run a command and return whether its output contains `text`."""
    result = daemon.run_command(*command)
    assert result.code in (0, 1), result.stderr
    return text in result.stdout


def query(daemon, command):
    """Run a command with `--json` and return its parsed output."""
    result = daemon.run_command(*command.split(), "--json")
    assert result.code == 0, result.stderr
    return json.loads(result.stdout)
