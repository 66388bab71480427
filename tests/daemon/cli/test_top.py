"""Tests for the content and live updates of `coterie top`."""

import io
import os
import pty
import select
import struct
import subprocess
import sys
import termios
from collections.abc import Callable
from dataclasses import replace
from fcntl import ioctl
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.console import Console

from coterie.cli.cluster.top_document import build_overview
from coterie.cli.cluster.top_live import allocate_lines, render_screen
from coterie.client.calls.client import Client
from support.cli_runner import Cli
from support.fake_daemon import OTHER, PEER, RUN, RUN_2, FakeDaemon, make_job_view, make_run_view, serve_fake_daemon

WAIT_S = 20.0


def add_runs(fake_daemon: FakeDaemon) -> None:
    """Add one running and one finished run."""
    jobs = (
        make_job_view("build", "running", peer=OTHER),
        make_job_view("here", "running", step="Run make"),
        make_job_view("lint", "queued", peer=None, reason="all slots are taken"),
        make_job_view("deploy", "waiting", peer=None),
        make_job_view("ship", "waiting", peer=None, approvers=(PEER,), reason="needs approval by alpha"),
    )
    fake_daemon.run_views = {RUN: make_run_view(RUN, "running", jobs), RUN_2: make_run_view(RUN_2)}


def test_json_has_machines_running_jobs_and_the_queue(cli: Cli, fake_daemon: FakeDaemon) -> None:
    add_runs(fake_daemon)
    document = cli("top", "--json").json()
    assert (document["schema"], document["coterie"], document["slots"], document["free"]) == (
        "coterie.top/1",
        "office",
        4,
        2,
    )
    assert [(row["name"], row["running"]) for row in document["machines"]] == [("alpha", 1), ("beta", 1)]
    running = [(row["job"], row["machine"], row["step"]) for row in document["running"]]
    assert running == [("build", "beta", None), ("here", "alpha", "Run make")]
    assert [(row["job"], row["asks"]) for row in document["queue"]] == [("lint", False), ("ship", True)]
    assert document["waiting"] == 1


def test_pipe_gets_one_complete_snapshot(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views = {
        f"{number:026}": make_run_view(f"{number:026}", "queued", (make_job_view("a", "queued", peer=None),))
        for number in range(300)
    }
    result = cli("top")
    assert result.lines[0] == "office: 2 machines, 2 of 4 slots free, 0 running, 300 queued"
    assert sum(line.startswith("ci.yml") for line in result.lines) == 300
    assert "\x1b" not in result.out


@given(st.lists(st.integers(0, 50), max_size=5), st.integers(0, 100))
def test_allocates_exactly_the_available_lines(requested: list[int], available: int) -> None:
    allocated = allocate_lines(requested, available)
    assert sum(allocated) == min(sum(requested), available)
    assert all(part <= limit for part, limit in zip(allocated, requested, strict=True))


@pytest.mark.parametrize(("width", "height"), [(80, 24), (200, 50), (40, 10), (20, 3)])
def test_sixty_machines_and_a_thousand_runs_fit_every_terminal(width: int, height: int, tmp_path: Path) -> None:
    daemon = FakeDaemon()
    daemon.run_views = {
        f"{number:026}": make_run_view(
            f"{number:026}", "running", (make_job_view("test (a long matrix)", "running" if number < 90 else "queued"),)
        )
        for number in range(1000)
    }
    alpha, beta = daemon.list_members()
    others = tuple(replace(beta, peer=f"{OTHER[:-2]}{number:02}", name=f"worker-{number}") for number in range(59))
    daemon.list_members = lambda: (alpha, *others)  # type: ignore[method-assign]
    with serve_fake_daemon(daemon, tmp_path) as socket:
        client = Client(socket)
        overview = build_overview(client, client.runs(1000)["runs"])
    lines = render_lines(overview, width, height)
    assert len(lines) <= height
    assert all(len(line) <= width for line in lines)
    assert lines[0].startswith("office  60 mach")
    if height > 10:
        assert any(line.startswith("RUNNING  ") and " of 90 jobs" in line for line in lines)
        assert any(line.startswith("QUEUE  ") and " of 910 jobs" in line for line in lines)


def test_machines_keep_their_order_and_busy_ones_take_priority() -> None:
    def machine(number: int, running: int = 0, state: str = "alive") -> dict[str, Any]:
        return {
            "peer": str(number),
            "name": f"m{number}",
            "state": state,
            "free": 1,
            "slots": 2,
            "running": running,
            "capacity": None,
            "paused": "",
            "draining": False,
        }

    machines = [machine(1), machine(2, 1), machine(3), machine(4, 2), machine(5, state="gone")]
    overview = {"coterie": "c", "machines": machines, "slots": 8, "free": 5, "waiting": 0}
    overview |= {"running": [], "queue": [], "executions": []}
    assert render_lines(overview, 20, 24)[3:] == [
        "○ m1  1/2 free",
        "● m2  1/2 free",
        "○ m3  1/2 free",
        "● m4  1/2 free",
        "✗ m5  offline",
    ]
    assert render_lines(overview, 20, 5)[2:] == ["MACHINES  2 of 5 ma…", "● m2  1/2 free", "● m4  1/2 free"]


def render_lines(overview: dict[str, Any], width: int, height: int) -> list[str]:
    text = io.StringIO()
    Console(file=text, width=width, height=height).print(render_screen(overview, width, height))
    return [line.rstrip() for line in text.getvalue().splitlines()]


@pytest.mark.slow
def test_live_screen_updates_and_quits_on_q(tmp_path: Path) -> None:
    daemon = FakeDaemon()
    with serve_fake_daemon(daemon, tmp_path) as socket:
        primary, secondary = pty.openpty()
        ioctl(secondary, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 100, 0, 0))
        before = termios.tcgetattr(secondary)
        command = [sys.executable, "-m", "coterie.cli", "--socket", str(socket), "top"]
        environment = {**os.environ, "TERM": "xterm"}
        with subprocess.Popen(command, stdin=secondary, stdout=secondary, stderr=secondary, env=environment) as process:
            try:
                read_until(primary, lambda text: "0 running" in text)
                add_runs(daemon)
                daemon.notify(RUN)
                read_until(primary, lambda text: "Run make" in text and "needs approval by alpha" in text)
                os.write(primary, b"q")
                read_until(primary, lambda text: "\x1b[?1049l" in text)  # the original screen is restored
                assert process.wait(WAIT_S) == 0
            finally:
                process.kill()
        assert termios.tcgetattr(secondary) == before
        os.close(primary)
        os.close(secondary)


def read_until(terminal: int, predicate: Callable[[str], bool]) -> None:
    text = ""
    while not predicate(text):
        assert select.select([terminal], [], [], WAIT_S)[0], text
        text += os.read(terminal, 65_536).decode(errors="replace")
