"""A machine says what is wrong with it, wherever its owner looks."""

from pathlib import Path

import pytest

from coterie.cli.admin.doctor_machine import Check, check_runner_programs, check_toolchains
from coterie.cluster.views import IsolationView
from coterie.settings.github_setting import GitHubConfig
from coterie.settings.settings import Settings
from support.cli_runner import Cli
from support.fake_daemon import FakeDaemon
from support.fake_forge.runner_program import install_fake_runner

LOST = IsolationView("host", "nothing else", {"bwrap": "denied", "landlock": "denied"}, "not isolated", "turn it on")
NO_JOBS = IsolationView("none", "no job runs here", LOST.refused, "takes no jobs", "turn it on")
SECOND_BEST = IsolationView("landlock", "out of reach", {"bwrap": "denied"}, "", "turn it on")
FLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}\n"


def lines_with(text: str, *words: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if all(word in line for word in words)]


@pytest.mark.parametrize("isolation", [LOST, NO_JOBS])
def test_status_and_submit_name_the_problem_and_the_fix(
    cli: Cli, double: FakeDaemon, tmp_path: Path, isolation: IsolationView
) -> None:
    double.isolation = isolation
    (tmp_path / "ci.yml").write_text(FLOW)
    for said in (cli("status").out, cli("workflow", "submit", str(tmp_path / "ci.yml")).err):
        assert lines_with(said, isolation.problem)
        assert lines_with(said, "fix", isolation.remedy)


def test_second_best_walls_are_no_reason_to_warn_at_each_run(cli: Cli, double: FakeDaemon, tmp_path: Path) -> None:
    double.isolation = SECOND_BEST
    (tmp_path / "ci.yml").write_text(FLOW)
    assert lines_with(cli("status").out, "isolation", "landlock")
    assert "turn it on" not in cli("workflow", "submit", str(tmp_path / "ci.yml")).err


def test_the_socket_of_a_daemon_that_refuses_to_answer_is_not_left_over(cli: Cli, double: FakeDaemon) -> None:
    double.broken = True
    told = cli("doctor").out
    assert lines_with(told, "✗", "daemon")
    assert lines_with(told, "✓", "socket")
    assert "left over" not in told


@pytest.mark.parametrize(("isolation", "sign"), [(LOST, "!"), (NO_JOBS, "✗"), (SECOND_BEST, "!")])
def test_doctor_judges_what_the_running_daemon_tells(
    cli: Cli, double: FakeDaemon, isolation: IsolationView, sign: str
) -> None:
    double.isolation = isolation
    told = cli("doctor").out
    assert lines_with(told, sign, "isolation", isolation.level)
    assert lines_with(told, "fix:", "turn it on")


def test_doctor_lists_the_toolchains_that_jobs_have(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for folder in (".sdkman", ".elan", ".aws"):
        (tmp_path / folder).mkdir()
    told = check_toolchains().value
    assert f"sdkman ({tmp_path}/.sdkman), elan ({tmp_path}/.elan)" in told
    assert ".aws" not in told


def test_the_program_for_runners_is_looked_at(tmp_path: Path) -> None:
    def check(folder: Path) -> Check:
        [found] = check_runner_programs(Settings(github=GitHubConfig(runner_dir=folder)))
        return found

    assert check(tmp_path).level == "warn"
    install_fake_runner(tmp_path / "program")
    assert "can read its credentials" in check(tmp_path / "program").value
    (tmp_path / "program" / ".credentials").unlink()
    told = check(tmp_path / "program")
    assert (told.level, told.value) == ("ok", f"{tmp_path}/program has that of github")
    assert not list(check_runner_programs(Settings()))
