"""Tests for following runs and logs, and for the live view of a run."""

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
from coterie.cli.runs.follow import RunFollower
from coterie.cli.runs.logs import JobLogSource, follow_lines, print_logs
from coterie.client.calls.client import Client, Document
from coterie.cluster.views import AttemptView, RunView
from coterie_protocols.errors import TryLater
from support.fake_daemon import OTHER, PEER, RUN, FakeDaemon, make_job_view, make_run_view, serve_fake_daemon

WAIT_S = 10.0


@pytest.fixture
def client(fake_daemon: FakeDaemon, tmp_path: Path) -> Generator[Client]:
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        yield Client(path)


def to_document(view: RunView) -> Document:
    response: Document = from_json(to_json(view))
    return response


def test_follower_reports_the_latest_state(client: Client, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("build", "running"),))
    follower = RunFollower(client, "abc")
    assert follower.run["status"] == "running"
    fake_daemon.update_run(make_run_view(status="success"))
    seen, run = 0, follower.run
    while run["status"] == "running":
        seen, run = follower.wait_for_change(seen, WAIT_S)
    assert run["status"] == "success"


def test_follower_raises_when_the_daemon_stops(fake_daemon: FakeDaemon, tmp_path: Path) -> None:
    fake_daemon.run_views[RUN] = make_run_view(status="running")
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        follower = RunFollower(Client(path), "abc")
        seen, _ = follower.wait_for_change(1, WAIT_S)
    with pytest.raises(TryLater):
        follower.wait_for_change(seen, WAIT_S)


def test_follows_a_job_log_across_attempts(client: Client, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("build", "running"),))
    follower = RunFollower(client, "abc")
    lines = follow_lines(JobLogSource(client, follower.run, follower), "build")
    assert strip_timestamp(next(lines)) == "hello"
    fake_daemon.update_run(make_run_view(status="running", jobs=(make_job_view("build", "running", attempt=2),)))
    fake_daemon.append_log("build", b"again\n", finished=True)
    assert next(lines) == "again"
    seen = 0
    while follower.run["jobs"][0]["attempt"] < 2:
        seen, _ = follower.wait_for_change(seen, WAIT_S)
    assert [strip_timestamp(next(lines)), next(lines)] == ["hello", "again"]
    fake_daemon.update_run(make_run_view(status="success", jobs=(make_job_view("build", attempt=2),)))
    assert list(lines) == []


@pytest.mark.parametrize("status", ["queued", "waiting", "cancelled"])
def test_the_logs_of_a_run_include_a_job_that_lost_its_lease(
    client: Client, fake_daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], status: str
) -> None:
    lost = AttemptView(1, PEER, "lost", "", "2026-11-21T14:31:00Z", None, superseded=True)
    jobs = (make_job_view("build", status, attempt=0, attempts=(lost,)), make_job_view("deploy", "waiting"))
    fake_daemon.run_views[RUN] = make_run_view(status="running", jobs=jobs)
    print_logs(JobLogSource(client, client.run("abc")), None, None, False, False, False)
    output = "".join(capsys.readouterr())
    assert ("hello" in output, "deploy" in output) == (True, False)


@pytest.mark.parametrize("sent_before", [0, 1])
def test_followed_log_resumes_after_its_peer_is_lost(client: Client, fake_daemon: FakeDaemon, sent_before: int) -> None:
    fake_daemon.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("build", "running"),))
    fake_daemon.logs_fail_after = sent_before
    lines = follow_lines(JobLogSource(client, client.run("abc")), "build")
    assert strip_timestamp(next(lines)) == "hello"
    fake_daemon.update_run(make_run_view(status="success"))
    fake_daemon.append_log("build", b"bye\n", finished=True)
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
def test_strips_timestamps(line: str, text: str) -> None:
    assert strip_timestamp(line) == text


def render_lines(view: RunView, rows: int | None = None, last: dict[str, str] | None = None) -> list[str]:
    out = io.StringIO()
    names = {PEER: "alpha", OTHER: "beta"}
    Console(file=out, width=100).print(render_run(to_document(view), names, last or {}, rows))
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
    lines = render_lines(view)
    assert lines[0].startswith("✗ ci.yml  failure  3.2 s")
    assert lines[1:] == [
        "├── ✓ build   success    beta      3.2 s",
        "├── ✗ test    failure    alpha     3.2 s  attempt 2  exit code 3",
        "└── · deploy  waiting",
    ]
    running = make_run_view(status="running", jobs=(make_job_view("build", "running", step="Compile"),))
    assert render_lines(running, last={"build": "cc main.c"})[-1] == "    └── cc main.c"


def test_large_run_shows_active_and_failed_jobs_and_counts_the_rest() -> None:
    jobs = [make_job_view(f"test ({number})") for number in range(500)]
    jobs[300] = make_job_view("test (300)", "failure", reason="exit code 1")
    jobs[400] = make_job_view("test (400)", "running")
    lines = render_lines(make_run_view(status="running", jobs=tuple(jobs)), rows=10)
    assert len(lines) <= 11
    assert any("test (300)" in line for line in lines)
    assert any("test (400)" in line for line in lines)
    assert lines[-1].endswith("more")


def test_ctrl_c_detaches_without_cancelling_the_run(fake_daemon: FakeDaemon, tmp_path: Path) -> None:
    fake_daemon.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("build", "running"),))
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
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
                _, stderr = process.communicate(timeout=WAIT_S)
            finally:
                process.kill()
    assert first == "build: running on alpha\n"
    assert process.returncode == 130, stderr
    assert "coterie watch abc" in stderr
    assert "coterie cancel abc" in stderr
    assert fake_daemon.cancelled == []
