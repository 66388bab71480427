"""A machine says what is wrong with it, wherever its owner looks."""

from pathlib import Path

import pytest

from coterie.cli.admin.doctor_machine import Check, runners_check, toolchains_check
from coterie.cluster.views import IsolationView
from coterie.settings.github_setting import GitHubKeys
from coterie.settings.settings import Settings
from support.cli_runner import Cli
from support.control_double import DaemonDouble
from support.github_double.runner_program import runner_folder

LOST = IsolationView("host", "nothing else", {"bwrap": "denied", "landlock": "denied"}, "not isolated", "turn it on")
NO_JOBS = IsolationView("none", "no job runs here", LOST.refused, "takes no jobs", "turn it on")
SECOND_BEST = IsolationView("landlock", "out of reach", {"bwrap": "denied"}, "", "turn it on")
FLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}\n"


def lines_with(text: str, *words: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if all(word in line for word in words)]


@pytest.mark.parametrize("isolation", [LOST, NO_JOBS])
def test_status_and_submit_name_the_problem_and_the_fix(
    cli: Cli, double: DaemonDouble, tmp_path: Path, isolation: IsolationView
) -> None:
    double.isolation = isolation
    (tmp_path / "ci.yml").write_text(FLOW)
    for said in (cli("status").out, cli("workflow", "submit", str(tmp_path / "ci.yml")).err):
        assert lines_with(said, isolation.problem)
        assert lines_with(said, "fix", isolation.remedy)


def test_second_best_walls_are_no_reason_to_warn_at_each_run(cli: Cli, double: DaemonDouble, tmp_path: Path) -> None:
    double.isolation = SECOND_BEST
    (tmp_path / "ci.yml").write_text(FLOW)
    assert lines_with(cli("status").out, "isolation", "landlock")
    assert "turn it on" not in cli("workflow", "submit", str(tmp_path / "ci.yml")).err


def test_the_socket_of_a_daemon_that_refuses_to_answer_is_not_left_over(cli: Cli, double: DaemonDouble) -> None:
    double.broken = True
    told = cli("doctor").out
    assert lines_with(told, "✗", "daemon")
    assert lines_with(told, "✓", "socket")
    assert "left over" not in told


@pytest.mark.parametrize(("isolation", "sign"), [(LOST, "!"), (NO_JOBS, "✗"), (SECOND_BEST, "!")])
def test_doctor_judges_what_the_running_daemon_tells(
    cli: Cli, double: DaemonDouble, isolation: IsolationView, sign: str
) -> None:
    double.isolation = isolation
    told = cli("doctor").out
    assert lines_with(told, sign, "isolation", isolation.level)
    assert lines_with(told, "fix:", "turn it on")


def test_doctor_lists_the_toolchains_that_jobs_have(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for folder in (".sdkman", ".elan", ".aws"):
        (tmp_path / folder).mkdir()
    told = toolchains_check().value
    assert f"sdkman ({tmp_path}/.sdkman), elan ({tmp_path}/.elan)" in told
    assert ".aws" not in told


def test_the_program_for_runners_is_looked_at(tmp_path: Path) -> None:
    def check(folder: Path) -> Check:
        [found] = runners_check(Settings(github=GitHubKeys(runner_dir=folder)))
        return found

    assert check(tmp_path).level == "warn"
    runner_folder(tmp_path / "program")
    assert "can read its credentials" in check(tmp_path / "program").value
    (tmp_path / "program" / ".credentials").unlink()
    told = check(tmp_path / "program")
    assert (told.level, told.value) == ("ok", f"{tmp_path}/program has that of github")
    assert not list(runners_check(Settings()))
