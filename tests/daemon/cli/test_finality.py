"""Tests how the commands show provisional and final results."""

from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cli.runs.follow import RunFollower
from coterie.client.calls.client import Client
from coterie.client.run import Run
from coterie.cluster.views import AttemptView
from support.cli_runner import run_command
from support.fake_daemon import OTHER, PEER, RUN, FakeDaemon, make_job_view, make_run_view, serve_fake_daemon

NOTE = "the result can still change, because the voters have no quorum; unreachable: bert"
PROVISIONAL = replace(make_run_view(), finality="provisional", finality_note=NOTE, missing_voters=(OTHER,))
FINAL = replace(make_run_view(status="failure"), finality="final")


@pytest.fixture
def socket(fake_daemon: FakeDaemon, tmp_path: Path) -> Generator[Path]:
    fake_daemon.run_views[RUN] = PROVISIONAL
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        yield path


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (["watch", RUN], ["success (provisional)", NOTE, "--final"]),
        (["status", RUN], ["success (provisional)", NOTE]),
        (["explain", RUN], [NOTE]),
        (["list"], ["success (provisional)"]),
    ],
)
def test_provisional_result_is_labelled(
    socket: Path, capsys: pytest.CaptureFixture[str], command: list[str], expected: list[str]
) -> None:
    result = run_command(capsys, "--socket", str(socket), *command)
    assert (result.code, [text for text in expected if text not in result.out + result.err]) == (0, [])


def test_waiting_for_the_final_result_outlasts_a_provisional_one(
    socket: Path, fake_daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    client = Client(socket)
    follower, handle = RunFollower(client, RUN, until_final=True), Run(client, client.run(RUN))
    seen, run = follower.wait_for_change(1, 10.0)
    assert (follower.is_finished(run), handle.wait().provisional) == (False, True)
    with ThreadPoolExecutor() as pool:
        watch = pool.submit(run_command, capsys, "--socket", str(socket), "watch", RUN, "--final", "--json")
        fake_daemon.update_run(FINAL)
        while not follower.is_finished(run):
            seen, run = follower.wait_for_change(seen, 10.0)
        assert (run["status"], watch.result(30.0).code) == ("failure", 1)


def test_watch_final_rejects_a_run_under_the_old_rules(
    socket: Path, fake_daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    fake_daemon.run_views[RUN] = make_run_view()
    result = run_command(capsys, "--socket", str(socket), "watch", RUN, "--final")
    assert (result.code, "cannot become final" in result.err) == (2, True)


@pytest.mark.parametrize("command", ["status", "explain"])
def test_superseded_attempts_are_shown(
    socket: Path, fake_daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], command: str
) -> None:
    at = "2026-11-21T12:00:01.000Z"
    attempts = (
        AttemptView(1, PEER, "success", "", at, at, superseded=False),
        AttemptView(2, OTHER, "failure", "no space left", at, at, superseded=True),
    )
    fake_daemon.run_views[RUN] = make_run_view(jobs=(replace(make_job_view("build", "success"), attempts=attempts),))
    assert "failure (superseded): no space left" in run_command(capsys, "--socket", str(socket), command, RUN).out
