"""Following runs and logs, and what the live tree shows."""

import io
import os
import signal
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path

import pytest
from pydantic_core import from_json, to_json
from rich.console import Console

from coterie.cli.render.live import render_run
from coterie.cli.render.log_text import strip_timestamp
from coterie.cli.workflow.follow import RunFollower
from coterie.cli.workflow.logs import JobLogSource, follow_lines
from coterie.client.calls.client import Client, Document
from coterie.cluster.views import RunView
from coterie_protocols.errors import TryLater
from support.fake_daemon import OTHER, PEER, RUN, FakeDaemon, make_job_view, make_run_view, serve_fake_daemon

WAIT_S = 10.0


@pytest.fixture
def client(double: FakeDaemon, tmp_path: Path) -> Generator[Client]:
    with serve_fake_daemon(double, tmp_path) as path:
        yield Client(path)


def document(view: RunView) -> Document:
    answered: Document = from_json(to_json(view))
    return answered


def test_a_follower_tells_every_last_state(client: Client, double: FakeDaemon) -> None:
    double.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("build", "running"),))
    follower = RunFollower(client, "abc")
    assert follower.run["status"] == "running"
    double.update_run(make_run_view(status="success"))
    seen, now = 0, follower.run
    while now["status"] == "running":
        seen, now = follower.wait_for_change(seen, WAIT_S)
    assert now["status"] == "success"


def test_a_follower_tells_when_the_daemon_stops(double: FakeDaemon, tmp_path: Path) -> None:
    double.run_views[RUN] = make_run_view(status="running")
    with serve_fake_daemon(double, tmp_path) as path:
        follower = RunFollower(Client(path), "abc")
        seen, _ = follower.wait_for_change(1, WAIT_S)
    with pytest.raises(TryLater):
        follower.wait_for_change(seen, WAIT_S)


def test_the_lines_of_a_job_are_followed_over_its_attempts(client: Client, double: FakeDaemon) -> None:
    double.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("build", "running"),))
    follower = RunFollower(client, "abc")
    lines = follow_lines(JobLogSource(client, follower.run, follower), "build")
    assert strip_timestamp(next(lines)) == "hello"
    double.update_run(make_run_view(status="running", jobs=(make_job_view("build", "running", attempt=2),)))
    double.append_log("build", b"again\n", finished=True)
    assert next(lines) == "again"
    seen = 0
    while follower.run["jobs"][0]["attempt"] < 2:
        seen, _ = follower.wait_for_change(seen, WAIT_S)
    assert [strip_timestamp(next(lines)), next(lines)] == ["hello", "again"]
    double.update_run(make_run_view(status="success", jobs=(make_job_view("build", attempt=2),)))
    assert list(lines) == []


@pytest.mark.parametrize("sent_before", [0, 1])
def test_a_followed_log_goes_on_where_its_peer_was_lost(client: Client, double: FakeDaemon, sent_before: int) -> None:
    double.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("build", "running"),))
    double.logs_fail_after = sent_before
    lines = follow_lines(JobLogSource(client, client.run("abc")), "build")
    assert strip_timestamp(next(lines)) == "hello"
    double.update_run(make_run_view(status="success"))
    double.append_log("build", b"bye\n", finished=True)
    assert list(lines) == ["bye"]


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("2026-11-21T14:31:00.123Z hello", "hello"),
        ("2026-11-21T14:31:00.123Z ", ""),
        ("2026-11-21T14:31:00.123Z", ""),
        ("no time at all, but long enough to have one", "no time at all, but long enough to have one"),
        ("", ""),
    ],
)
def test_times_are_taken_off(line: str, text: str) -> None:
    assert strip_timestamp(line) == text


def picture(view: RunView, rows: int | None = None, last: dict[str, str] | None = None) -> list[str]:
    out = io.StringIO()
    names = {PEER: "alpha", OTHER: "beta"}
    Console(file=out, width=100).print(render_run(document(view), names, last or {}, rows))
    return [line.rstrip() for line in out.getvalue().splitlines()]


def test_the_live_tree_shows_jobs_peers_durations_and_last_lines() -> None:
    view = make_run_view(
        status="failure",
        jobs=(
            make_job_view("build", peer=OTHER),
            make_job_view("test", "failure", attempt=2, reason="exit code 3"),
            make_job_view("deploy", "waiting", peer=None),
        ),
    )
    lines = picture(view)
    assert lines[0].startswith("✗ ci.yml  failure  3.2 s")
    assert lines[1:] == [
        "├── ✓ build   success    beta      3.2 s",
        "├── ✗ test    failure    alpha     3.2 s  try 2  exit code 3",
        "└── · deploy  waiting",
    ]
    running = make_run_view(status="running", jobs=(make_job_view("build", "running", step="Compile"),))
    assert picture(running, last={"build": "cc main.c"})[-1] == "    └── cc main.c"


def test_a_large_run_shows_what_matters_and_counts_the_rest() -> None:
    many = [make_job_view(f"test ({number})") for number in range(500)]
    many[300] = make_job_view("test (300)", "failure", reason="exit code 1")
    many[400] = make_job_view("test (400)", "running")
    lines = picture(make_run_view(status="running", jobs=tuple(many)), rows=10)
    assert len(lines) <= 11
    assert any("test (300)" in line for line in lines)
    assert any("test (400)" in line for line in lines)
    assert lines[-1].endswith("more")


def test_ctrl_c_leaves_the_run_alone_and_says_how_to_come_back(double: FakeDaemon, tmp_path: Path) -> None:
    double.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("build", "running"),))
    with serve_fake_daemon(double, tmp_path) as path:
        with subprocess.Popen(
            [sys.executable, "-m", "coterie.cli", "--socket", str(path), "workflow", "watch", "abc"],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=os.environ,
        ) as process:
            assert process.stdout is not None
            try:
                first = process.stdout.readline()
                process.send_signal(signal.SIGINT)
                _, talk = process.communicate(timeout=WAIT_S)
            finally:
                process.kill()
    assert first == "build: running on alpha\n"
    assert process.returncode == 130, talk
    assert "coterie workflow watch abc" in talk
    assert "coterie workflow cancel abc" in talk
    assert double.cancelled == []
