"""Tests for how `doctor`, `status` and `submit` report problems with the machine."""

from pathlib import Path

import pytest

from coterie.cli.admin.doctor_machine import Check, check_runner_programs, check_toolchains
from coterie.cluster.views import IsolationView
from coterie.settings.github_setting import GitHubConfig
from coterie.settings.settings import Settings
from support.cli_runner import Cli
from support.fake_daemon import FakeDaemon
from support.fake_forge.runner_program import install_fake_runner

UNSANDBOXED = IsolationView(
    "host", "nothing else", {"bwrap": "denied", "landlock": "denied"}, "not isolated", "turn it on"
)
NO_JOBS = IsolationView("none", "no job runs here", UNSANDBOXED.refused, "takes no jobs", "turn it on")
FALLBACK = IsolationView("landlock", "out of reach", {"bwrap": "denied"}, "", "turn it on")
WORKFLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}\n"


def find_lines(text: str, *words: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if all(word in line for word in words)]


@pytest.mark.parametrize("isolation", [UNSANDBOXED, NO_JOBS])
def test_status_and_submit_name_the_problem_and_the_fix(
    cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path, isolation: IsolationView
) -> None:
    fake_daemon.isolation = isolation
    (tmp_path / "ci.yml").write_text(WORKFLOW)
    for output in (cli("status").out, cli("workflow", "submit", str(tmp_path / "ci.yml")).err):
        assert find_lines(output, isolation.problem)
        assert find_lines(output, "fix", isolation.remedy)


def test_fallback_sandbox_does_not_warn_on_submit(cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path) -> None:
    fake_daemon.isolation = FALLBACK
    (tmp_path / "ci.yml").write_text(WORKFLOW)
    assert find_lines(cli("status").out, "isolation", "landlock")
    assert "turn it on" not in cli("workflow", "submit", str(tmp_path / "ci.yml")).err


def test_socket_of_a_failing_daemon_is_not_reported_as_stale(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.broken = True
    output = cli("doctor").out
    assert find_lines(output, "✗", "daemon")
    assert find_lines(output, "✓", "socket")
    assert "is stale" not in output


@pytest.mark.parametrize(("isolation", "sign"), [(UNSANDBOXED, "!"), (NO_JOBS, "✗"), (FALLBACK, "!")])
def test_doctor_checks_the_isolation_reported_by_the_daemon(
    cli: Cli, fake_daemon: FakeDaemon, isolation: IsolationView, sign: str
) -> None:
    fake_daemon.isolation = isolation
    output = cli("doctor").out
    assert find_lines(output, sign, "isolation", isolation.level)
    assert find_lines(output, "fix:", "turn it on")


def test_doctor_lists_the_toolchains_available_to_jobs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for directory in (".sdkman", ".elan", ".aws"):
        (tmp_path / directory).mkdir()
    output = check_toolchains().value
    assert f"sdkman ({tmp_path}/.sdkman), elan ({tmp_path}/.elan)" in output
    assert ".aws" not in output


def test_doctor_checks_the_runner_installation(tmp_path: Path) -> None:
    def check(directory: Path) -> Check:
        [runner_check] = check_runner_programs(Settings(github=GitHubConfig(runner_dir=directory)))
        return runner_check

    assert check(tmp_path).level == "warn"
    install_fake_runner(tmp_path / "program")
    assert "can read its credentials" in check(tmp_path / "program").value
    (tmp_path / "program" / ".credentials").unlink()
    result = check(tmp_path / "program")
    assert (result.level, result.value) == ("ok", f"{tmp_path}/program has runners for github")
    assert not list(check_runner_programs(Settings()))
