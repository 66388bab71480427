"""Repositories that three daemons look after: one does so for all, and when it is killed another one goes on."""

import signal
from collections.abc import Generator
from pathlib import Path

import pytest

from coterie.client.calls.client import Document
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.real_daemon import DaemonProcess, ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

TAKEOVER_S_MAX = 120.0
SCRAPE = """
# P2P: p2p-only
on: push
jobs: {show: {runs-on: ubuntu-latest, steps: [{uses: actions/checkout@v5}, {run: cat what}]}}
"""
UNTAGGED = SCRAPE.replace("# P2P", "# ")


@pytest.fixture
def github(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Generator[FakeForge]:
    """A double of GitHub with a private repository that is allowed, and one that is not."""
    double = FakeForge()
    double.state.git_root = tmp_path / "git"
    double.state.git_root.mkdir()
    for name in ("acme/app", "acme/other"):
        files = {".github/workflows/scrape.yml": SCRAPE, ".github/workflows/ci.yml": UNTAGGED, "what": "first\n"}
        double.state.push(name, files, private=True)
    with serve_forge(double):
        for name, value in double.get_environment().items():
            monkeypatch.setenv(name, value)
        yield double


def push(github: FakeForge, name: str, text: str) -> None:
    with github.changed:
        github.state.push(name, {"what": text})


def runs(daemon: DaemonProcess) -> list[Document]:
    """The runs of workflows, the newest first."""
    return [run for run in daemon.client.runs(100)["runs"] if run["event"] == "push"]


def ended(daemon: DaemonProcess, count: int) -> list[Document]:
    """The runs, once there are so many and all are over."""
    seen: list[Document] = until(
        lambda: runs(daemon), lambda all_: len(all_) >= count and all(run["ended_at"] for run in all_), TAKEOVER_S_MAX
    )
    return seen


def reported(github: FakeForge, name: str) -> list[str]:
    """The state that each commit of a repository shows."""
    with github.changed:
        statuses = github.state.repos[name].statuses
        return list({status["sha"]: status["state"] for status in statuses}.values())


def test_a_killed_poller_costs_no_push_and_none_runs_twice(github: FakeForge, tmp_path: Path) -> None:
    settings = {
        "public_network": False,
        "local_discovery": False,
        "port_mapping": False,
        "github": {"owners": [f"{github.url}/acme"], "interval_s": 0.3, "report": True},
        "policy": {"allow": [f"{github.url.removeprefix('http://')}/acme/app"]},
    }
    three = ThreeDaemonCluster(tmp_path, **settings)
    try:

        def poller() -> DaemonProcess | None:
            """Finds the daemon that has seen the repository, and goes on looking."""
            found = ((daemon, daemon.client.github()) for daemon in three.daemons)
            return next(
                (daemon for daemon, told in found if told["owners"][0]["is_here"] and told["repositories"]), None
            )

        first: DaemonProcess = until(poller, lambda found: found is not None, TAKEOVER_S_MAX)
        until(first.client.github, lambda told: told["repositories"][0]["looked_at"], TAKEOVER_S_MAX)
        push(github, "acme/other", "second\n")
        push(github, "acme/app", "second\n")
        (run,) = ended(first, 1)
        assert "second" in first.run_command("workflow", "logs", run["run"], "show").stdout

        for daemon in three.daemons:  # the survivors must know the result before the poller is killed
            daemon.wait_until_finished(run["run"], TAKEOVER_S_MAX)
        first.stop(signal.SIGKILL)
        three.daemons.remove(first)
        push(github, "acme/app", "third\n")  # nobody looks now
        last, before = ended(three.founder, 2)
        assert "third" in three.founder.run_command("workflow", "logs", last["run"], "show").stdout
        assert (before["run"], last["status"]) == (run["run"], "success")
        [owner] = three.founder.client.github()["owners"]
        assert owner["member"] in {daemon.client.status()["peer"] for daemon in three.daemons}
        push(github, "acme/app", "fourth\n")
        assert len(ended(three.founder, 3)) == 3
        until(lambda: reported(github, "acme/app"), lambda told: told == ["success"] * 3, TAKEOVER_S_MAX)
        assert reported(github, "acme/other") == []
    finally:
        three.kill()
