"""Tests repository policies on two daemons: denied jobs run elsewhere, and unrunnable jobs produce a warning."""

import subprocess
from collections.abc import Generator
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

FLOW = """on: workflow_dispatch
jobs:
  anywhere:
    runs-on: ubuntu-latest
    strategy: {matrix: {number: [1, 2, 3, 4, 5, 6]}}
    steps: [{run: 'true'}]
  there: {runs-on: [self-hosted, big], steps: [{run: 'true'}]}
"""
OFFLINE_SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False}


def _create_repository(directory: Path, origin: str) -> Path:
    directory.mkdir()
    for command in (("init", "-q", "-b", "main"), ("remote", "add", "origin", origin)):
        subprocess.run(["git", "-C", directory, *command], check=True)
    (directory / "ci.yml").write_text(FLOW)
    subprocess.run(["git", "-C", directory, "add", "."], check=True)
    author = ("-c", "user.name=a", "-c", "user.email=a@example.org")
    subprocess.run(["git", "-C", directory, *author, "commit", "-qm", "first"], check=True)
    return directory / "ci.yml"


@pytest.fixture
def pair(tmp_path: Path) -> Generator[tuple[DaemonProcess, DaemonProcess]]:
    """A founder without a policy, and a member that runs only the founder's jobs for acme's repositories."""
    init_coterie(tmp_path / "open", "two")
    first = DaemonProcess(tmp_path / "open", settings=OFFLINE_SETTINGS)
    policy = {"repositories": ["github.com/acme/*"], "submitters": ["open"]}
    second = DaemonProcess(tmp_path / "strict", settings={**OFFLINE_SETTINGS, "labels": ["big"], "policy": policy})
    with kill_on_exit(first, second):
        first.start().wait_until_ready()
        token = first.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(tmp_path / "strict", token, "strict", (), 2)
        second.start().wait_until_ready()
        until(first.client.status, lambda it: it["connected"] == 1, START_S_MAX)
        yield first, second


def test_machine_does_not_run_jobs_that_its_policy_denies(
    pair: tuple[DaemonProcess, DaemonProcess], tmp_path: Path
) -> None:
    first, second = pair
    allowed = _create_repository(tmp_path / "app", "git@github.com:Acme/App.git")
    run = first.wait_until_finished(first.submit(allowed))
    assert run["status"] == "success"
    assert run["jobs"][-1]["peer"] == second.client.status()["peer"]

    denied = _create_repository(tmp_path / "other", "https://github.com/other/app")
    result = first.run_command("workflow", "submit", denied, "--no-source")
    # The command also shows its progress if copying the run to the other machine takes over a second.
    assert [line for line in result.stderr.splitlines() if "to watch it" not in line and "stay on" not in line] == [
        "warning: no machine can run there:",
        "  open: does not offer big",
        "  strict: policy: the repository github.com/other/app is not allowed by `repositories`",
    ]
    run = first.wait_for_run(result.stdout.strip(), lambda it: all(job["ended_at"] for job in it["jobs"][:-1]))
    assert {job["peer"] for job in run["jobs"][:-1]} == {first.client.status()["peer"]}
    assert run["jobs"][-1]["status"] == "queued"
