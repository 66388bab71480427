"""Tests for `coterie github runners` on a single machine, without a daemon or settings."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path

import pytest

from support.fake_forge.runner_program import install_fake_runner
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set
from support.real_daemon import ProcessResult, make_isolated_env, run_coterie

pytestmark = pytest.mark.daemons


@pytest.fixture
def scale_set(monkeypatch: pytest.MonkeyPatch) -> Generator[FakeScaleSet]:
    with serve_fake_scale_set(poll_s=0.5) as fake:
        monkeypatch.setenv("GITHUB_API_URL", fake.url)
        monkeypatch.setenv("GH_TOKEN", "secret-token")
        yield fake


def start_runners(home: Path, *options: str) -> "subprocess.Popen[str]":
    command = [sys.executable, "-m", "coterie.cli", "github", "runners", *options]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    return subprocess.Popen(command, env=make_isolated_env(home), **output)  # type: ignore[call-overload,no-any-return]


def wait_for_exit(process: "subprocess.Popen[str]") -> ProcessResult:
    stdout, stderr = process.communicate(timeout=60)
    return ProcessResult(process.returncode, stdout, stderr)


def test_runs_jobs_until_interrupted(tmp_path: Path, scale_set: FakeScaleSet) -> None:
    program = install_fake_runner(tmp_path / "actions-runner")
    process = start_runners(tmp_path, "--owner", "acme", "--max", "2", "--json")
    try:
        scale_set.wait_until(lambda: scale_set.capacity == 2, 60.0)
        scale_set.queue_jobs(3)
        scale_set.wait_until(scale_set.are_all_jobs_completed, 60.0)
    finally:
        process.send_signal(signal.SIGINT)
    result = wait_for_exit(process)
    assert (result.code, result.stderr) == (0, "")
    lines = [json.loads(line) for line in result.stdout.splitlines()]
    assert {line["schema"] for line in lines} == {"coterie.github-runners/1"}
    assert [line["event"] for line in lines if "runner" in line].count("started") == 3
    assert scale_set.session is None  # the next listener does not have to wait
    assert not scale_set.runners
    assert [len(job.runners) for job in scale_set.jobs.values()] == [1, 1, 1]
    assert (program / ".credentials").exists()


def test_output_of_a_failed_runner_is_sanitized(tmp_path: Path, scale_set: FakeScaleSet) -> None:
    program = install_fake_runner(tmp_path / "program", code=7)
    script = (program / "run.sh").read_text()
    (program / "run.sh").write_text(script.replace('"runner root:"', '"\\x1b]0;owned\\x07"'))
    process = start_runners(tmp_path, "--owner", "acme", "--max", "1", "--runner-dir", str(program))
    try:
        scale_set.wait_until(lambda: scale_set.capacity == 1, 60.0)
        scale_set.queue_jobs()
        scale_set.wait_until(lambda: len(scale_set.runners) >= 2, 60.0)  # the runner is retried
    finally:
        process.send_signal(signal.SIGTERM)
    result = wait_for_exit(process)
    assert result.code == 0
    assert "GitHub no longer supports this version" in result.stderr
    assert "\x1b]0" not in result.stderr


def test_reports_a_missing_runner_before_any_request(tmp_path: Path, scale_set: FakeScaleSet) -> None:
    run_coterie("github", "runners", "--owner", "acme", home=tmp_path).assert_error(
        2, "no runner program", "--runner-dir"
    )
    assert not scale_set.requests


def test_rejects_public_repositories_and_user_accounts(tmp_path: Path, scale_set: FakeScaleSet) -> None:
    install_fake_runner(tmp_path / "actions-runner")
    scale_set.public_allowed = True
    run_coterie("github", "runners", "--owner", "acme", home=tmp_path).assert_error(
        4, "anyone's pull request", "--allow-public"
    )
    run_coterie("github", "runners", "--owner", "ada", home=tmp_path).assert_error(2, "--owner ada/REPOSITORY")


def test_a_token_is_needed(tmp_path: Path, scale_set: FakeScaleSet, monkeypatch: pytest.MonkeyPatch) -> None:
    install_fake_runner(tmp_path / "actions-runner")
    monkeypatch.setenv("GH_TOKEN", "")
    monkeypatch.setenv("GITHUB_TOKEN", "")
    monkeypatch.setenv("PATH", os.defpath)
    run_coterie("github", "runners", "--owner", "acme", home=tmp_path).assert_error(2, "no token", "admin:org")


def test_the_guide_to_other_platforms_serves_the_label_in_its_workflow(tmp_path: Path, scale_set: FakeScaleSet) -> None:
    guide = (Path(__file__).parents[4] / "docs/guides/other-platforms.md").read_text()
    program = install_fake_runner(tmp_path / "program")
    [command] = re.findall(r"^coterie github runners (.*)", guide, re.MULTILINE)
    process = start_runners(tmp_path, *command.replace("/opt/actions-runner", str(program)).split())
    try:
        scale_set.wait_until(lambda: scale_set.capacity > 0, 60.0)
        scale_set.queue_jobs()
        scale_set.wait_until(scale_set.are_all_jobs_completed, 60.0)
    finally:
        process.send_signal(signal.SIGINT)
    assert wait_for_exit(process).code == 0
    assert [item["name"] for item in scale_set.scale_sets] == re.findall(r"&& '(\w+)'", guide)
