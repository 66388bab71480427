"""Two machines, of which one refuses a repository: the other runs its jobs, and what neither runs is told at once."""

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
QUIET = {"public_network": False, "local_discovery": False, "port_mapping": False}


def _repository(folder: Path, origin: str) -> Path:
    folder.mkdir()
    for command in (("init", "-q", "-b", "main"), ("remote", "add", "origin", origin)):
        subprocess.run(["git", "-C", folder, *command], check=True)
    (folder / "ci.yml").write_text(FLOW)
    subprocess.run(["git", "-C", folder, "add", "."], check=True)
    author = ("-c", "user.name=a", "-c", "user.email=a@example.org")
    subprocess.run(["git", "-C", folder, *author, "commit", "-qm", "first"], check=True)
    return folder / "ci.yml"


@pytest.fixture
def two(tmp_path: Path) -> Generator[tuple[DaemonProcess, DaemonProcess]]:
    """The founder serves everything, the other one only what the founder submits of acme's repositories."""
    init_coterie(tmp_path / "open", "two")
    first = DaemonProcess(tmp_path / "open", settings=QUIET)
    policy = {"repositories": ["github.com/acme/*"], "submitters": ["open"]}
    second = DaemonProcess(tmp_path / "strict", settings={**QUIET, "labels": ["big"], "policy": policy})
    with kill_on_exit(first, second):
        first.start().wait_until_ready()
        token = first.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(tmp_path / "strict", token, "strict", (), 2)
        second.start().wait_until_ready()
        until(first.client.status, lambda it: it["connected"] == 1, START_S_MAX)
        yield first, second


def test_a_machine_runs_no_job_of_a_repository_that_its_policy_refuses(
    two: tuple[DaemonProcess, DaemonProcess], tmp_path: Path
) -> None:
    first, second = two
    served = _repository(tmp_path / "app", "git@github.com:Acme/App.git")
    run = first.wait_until_finished(first.submit(served))
    assert run["status"] == "success"
    assert run["jobs"][-1]["peer"] == second.client.status()["peer"]

    refused = _repository(tmp_path / "other", "https://github.com/other/app")
    told = first.run_command("workflow", "submit", refused, "--no-source")
    assert [line for line in told.stderr.splitlines() if "to watch it" not in line] == [
        "warning: no member can run there:",
        "  open: does not offer big",
        "  strict: policy: the repository github.com/other/app is not allowed by `repositories`",
    ]
    run = first.wait_for_run(told.stdout.strip(), lambda it: all(job["ended_at"] for job in it["jobs"][:-1]))
    assert {job["peer"] for job in run["jobs"][:-1]} == {first.client.status()["peer"]}
    assert run["jobs"][-1]["status"] == "queued"
