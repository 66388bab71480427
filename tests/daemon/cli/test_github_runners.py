"""`coterie github runners`: this machine alone, without a daemon and without settings."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path

import pytest

from support.fake_forge.runner_program import install_fake_runner
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set
from support.real_daemon import ProcessResult, make_isolated_env

pytestmark = pytest.mark.daemons


@pytest.fixture
def double(monkeypatch: pytest.MonkeyPatch) -> Generator[FakeScaleSet]:
    with serve_fake_scale_set(poll_s=0.5) as it:
        monkeypatch.setenv("GITHUB_API_URL", it.url)
        monkeypatch.setenv("GH_TOKEN", "secret-token")
        yield it


def lending(home: Path, *options: str) -> "subprocess.Popen[str]":
    command = [sys.executable, "-m", "coterie.cli", "github", "runners", *options]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    return subprocess.Popen(command, env=make_isolated_env(home), **output)  # type: ignore[call-overload,no-any-return]


def ended(process: "subprocess.Popen[str]") -> ProcessResult:
    stdout, stderr = process.communicate(timeout=60)
    return ProcessResult(process.returncode, stdout, stderr)


def test_jobs_run_here_until_a_signal_comes(tmp_path: Path, double: FakeScaleSet) -> None:
    program = install_fake_runner(tmp_path / "actions-runner")
    process = lending(tmp_path, "--owner", "acme", "--max", "2", "--json")
    try:
        double.wait_until(lambda: double.capacity == 2, 60.0)
        double.queue_jobs(3)
        double.wait_until(double.are_all_jobs_completed, 60.0)
    finally:
        process.send_signal(signal.SIGINT)
    told = ended(process)
    assert (told.code, told.stderr) == (0, "")
    lines = [json.loads(line) for line in told.stdout.splitlines()]
    assert {line["schema"] for line in lines} == {"coterie.github-runners/1"}
    assert [line["event"] for line in lines if "runner" in line].count("started") == 3
    assert double.session is None  # the next listener need not wait
    assert not double.runners
    assert [len(job.runners) for job in double.jobs.values()] == [1, 1, 1]
    assert (program / ".credentials").exists()


def test_the_last_words_of_a_runner_that_fails_are_shown_as_text(tmp_path: Path, double: FakeScaleSet) -> None:
    program = install_fake_runner(tmp_path / "program", code=7)
    script = (program / "run.sh").read_text()
    (program / "run.sh").write_text(script.replace('"runner root:"', '"\\x1b]0;owned\\x07"'))
    process = lending(tmp_path, "--owner", "acme", "--max", "1", "--runner-dir", str(program))
    try:
        double.wait_until(lambda: double.capacity == 1, 60.0)
        double.queue_jobs()
        double.wait_until(lambda: len(double.runners) >= 2, 60.0)  # it is tried again
    finally:
        process.send_signal(signal.SIGTERM)
    told = ended(process)
    assert told.code == 0
    assert "it is too old for GitHub" in told.stderr
    assert "\x1b]0" not in told.stderr


def test_what_is_missing_is_said_before_anything_is_asked(tmp_path: Path, double: FakeScaleSet) -> None:
    ended(lending(tmp_path, "--owner", "acme")).assert_error(2, "no runner program", "--runner-dir")
    assert not double.requests


def test_public_repositories_and_people_are_refused(tmp_path: Path, double: FakeScaleSet) -> None:
    install_fake_runner(tmp_path / "actions-runner")
    double.public_allowed = True
    ended(lending(tmp_path, "--owner", "acme")).assert_error(4, "anybody's pull request", "--allow-public")
    ended(lending(tmp_path, "--owner", "ada")).assert_error(2, "--owner ada/REPOSITORY")


def test_a_token_is_needed(tmp_path: Path, double: FakeScaleSet, monkeypatch: pytest.MonkeyPatch) -> None:
    install_fake_runner(tmp_path / "actions-runner")
    monkeypatch.setenv("GH_TOKEN", "")
    monkeypatch.setenv("GITHUB_TOKEN", "")
    monkeypatch.setenv("PATH", os.defpath)
    ended(lending(tmp_path, "--owner", "acme")).assert_error(2, "no token", "admin:org")
