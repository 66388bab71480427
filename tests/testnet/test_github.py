"""Tests that one of three daemons polls the repositories, and that another takes over when it is killed."""

import signal
from collections.abc import Generator
from pathlib import Path

import pytest

from coterie.client.calls.client import Document
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.real_daemon import DaemonProcess, ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

FAILOVER_S_MAX = 120.0
SCRAPE = """
# P2P: p2p-only
on: push
jobs: {show: {runs-on: ubuntu-latest, steps: [{uses: actions/checkout@v5}, {run: cat what}]}}
"""
UNTAGGED = SCRAPE.replace("# P2P", "# ")


@pytest.fixture
def github(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Generator[FakeForge]:
    """A fake GitHub with two private repositories, of which the policy allows only one."""
    forge = FakeForge()
    forge.state.git_root = tmp_path / "git"
    forge.state.git_root.mkdir()
    for name in ("acme/app", "acme/other"):
        files = {".github/workflows/scrape.yml": SCRAPE, ".github/workflows/ci.yml": UNTAGGED, "what": "first\n"}
        forge.state.push(name, files, private=True)
    with serve_forge(forge):
        for name, value in forge.get_environment().items():
            monkeypatch.setenv(name, value)
        yield forge


def push(github: FakeForge, name: str, text: str) -> None:
    with github.changed:
        github.state.push(name, {"what": text})


def list_push_runs(daemon: DaemonProcess) -> list[Document]:
    """Return the runs that pushes triggered, newest first."""
    return [run for run in daemon.client.runs(100)["runs"] if run["event"] == "push"]


def wait_for_runs(daemon: DaemonProcess, count: int) -> list[Document]:
    """Wait until there are at least `count` runs and all have finished, then return them."""
    finished: list[Document] = until(
        lambda: list_push_runs(daemon),
        lambda push_runs: len(push_runs) >= count and all(run["ended_at"] for run in push_runs),
        FAILOVER_S_MAX,
    )
    return finished


def get_commit_states(github: FakeForge, name: str) -> list[str]:
    """Return the latest reported state of each commit in a repository."""
    with github.changed:
        statuses = github.state.repos[name].statuses
        return list({status["sha"]: status["state"] for status in statuses}.values())


@pytest.mark.usefixtures("short_leases")
def test_each_push_runs_exactly_once_when_the_poller_is_killed(github: FakeForge, tmp_path: Path) -> None:
    settings = {
        "public_network": False,
        "local_discovery": False,
        "port_mapping": False,
        "github": {"owners": [f"{github.url}/acme"], "interval_s": 0.3, "report": True},
        "policy": {"allow": [f"{github.url.removeprefix('http://')}/acme/app"]},
    }
    cluster = ThreeDaemonCluster(tmp_path, **settings)
    try:

        def find_poller() -> DaemonProcess | None:
            """Return the daemon that polls and has discovered the repository, if any."""
            responses = ((daemon, daemon.client.get("/v1/github")) for daemon in cluster.daemons)
            return next(
                (
                    daemon
                    for daemon, response in responses
                    if response["owners"][0]["is_here"] and response["repositories"]
                ),
                None,
            )

        first: DaemonProcess = until(find_poller, lambda candidate: candidate is not None, FAILOVER_S_MAX)
        until(
            lambda: first.client.get("/v1/github"),
            lambda response: response["repositories"][0]["looked_at"],
            FAILOVER_S_MAX,
        )
        push(github, "acme/other", "second\n")
        push(github, "acme/app", "second\n")
        (run,) = wait_for_runs(first, 1)
        assert "second" in first.run_command("workflow", "logs", run["run"], "show").stdout

        for daemon in cluster.daemons:  # the survivors must know the result before the poller is killed
            daemon.wait_until_finished(run["run"], FAILOVER_S_MAX)
        first.stop(signal.SIGKILL)
        cluster.daemons.remove(first)
        push(github, "acme/app", "third\n")  # no daemon is polling at this point
        last, before = wait_for_runs(cluster.founder, 2)
        assert "third" in cluster.founder.run_command("workflow", "logs", last["run"], "show").stdout
        assert (before["run"], last["status"]) == (run["run"], "success")
        [owner] = cluster.founder.client.get("/v1/github")["owners"]
        assert owner["member"] in {daemon.client.status()["peer"] for daemon in cluster.daemons}
        push(github, "acme/app", "fourth\n")
        assert len(wait_for_runs(cluster.founder, 3)) == 3
        until(
            lambda: get_commit_states(github, "acme/app"), lambda response: response == ["success"] * 3, FAILOVER_S_MAX
        )
        assert get_commit_states(github, "acme/other") == []
    finally:
        cluster.kill()
