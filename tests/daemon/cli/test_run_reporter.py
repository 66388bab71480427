"""Tests for the reporters that print the progress of `coterie workflow run`."""

import json

import pytest

from coterie.actions.runner.output.step_records import StepResult
from coterie.app.local.store.run_file import SavedJob
from coterie.cli.render.failed_steps import print_failures
from coterie.cli.render.output import sanitize_output
from coterie.cli.render.run_reporter import WIDTH_MAX, ActJsonReporter, LineReporter, print_summary, shorten_job_name


def test_prints_the_last_lines_of_failed_steps(capsys: pytest.CaptureFixture[str]) -> None:
    reporter = LineReporter(4, quiet=False, verbose=False)
    for job in ("unit", "lint"):
        reporter.on_job_started(job)
        reporter.on_step_started(job, "Check", 0)
        reporter.on_line(job, "##[endgroup]")
    for number in range(30):
        reporter.on_line("unit", f"\x1b[31mtest {number}\x1b[0m")
        reporter.on_line("lint", "fine")
    reporter.on_step_finished("unit", StepResult(("a",), "main", "Check", "failure", "failure"))
    reporter.on_step_finished("lint", StepResult(("a",), "main", "Check", "failure", "success"))
    capsys.readouterr()
    print_failures(reporter.failed)
    lines = capsys.readouterr().out.splitlines()
    assert lines[:3] == ["", "✗ unit: Check", "  test 10"]
    assert lines[-1] == "  test 29"


@pytest.mark.parametrize(("service_lines", "is_buried"), [(2, False), (100, True)])
def test_service_logs_can_bury_a_failure(service_lines: int, is_buried: bool) -> None:
    reporter = LineReporter(2, quiet=False, verbose=False)
    reporter.on_job_started("it")
    reporter.on_step_started("it", "Check", 0)
    for line in ("##[endgroup]", *["checking"] * 100):
        reporter.on_line("it", line)
    reporter.on_step_finished("it", StepResult(("a",), "main", "Check", "failure", "failure"))
    for line in ("##[group]Service database", *["ready"] * service_lines):
        reporter.on_line("it", line)
    assert reporter.is_failure_buried == is_buried


def test_strips_colors_when_output_is_not_a_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    reporter = LineReporter(2, quiet=False, verbose=False)
    reporter.on_job_started("it")
    reporter.on_step_started("it", "Check", 0)
    reporter.on_line("it", "##[endgroup]")
    reporter.on_line("it", "\x1b[1;32mgreen\x1b[0m")
    assert capsys.readouterr().out.splitlines()[-1] == "it |   green"


def test_step_output_cannot_control_the_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.cli.render.output.supports_color", bool)
    raw_output = (
        "\x1b[31mred\x1b[0m\tfine \x1b]0;mine\x07\x1b]52;c;ZXZpbA==\x1b\\\x1b[2J\x1b[1;1H\x1bc\x08\x9b5nend\x1b"
    )
    assert sanitize_output(raw_output) == "\x1b[31mred\x1b[0m\tfine 5nend"
    reporter = LineReporter(2, quiet=False, verbose=False)
    reporter.on_job_started("it")
    reporter.on_step_started("it", "\x1b]0;mine\x07Check", 0)
    assert "mine" not in capsys.readouterr().out


def test_shortened_names_distinguish_matrix_jobs() -> None:
    names = [f"linux (ubuntu-22.04, A_VERY_LONG_VARIABLE={number} OTHER={number})" for number in (1, 2)]
    short = [shorten_job_name(name) for name in names]
    assert [len(name) for name in short] == [WIDTH_MAX, WIDTH_MAX]
    assert short[0] != short[1]
    assert shorten_job_name("test (3.12)") == "test (3.12)"


def test_summary_includes_the_display_name_of_a_job(capsys: pytest.CaptureFixture[str]) -> None:
    names = {"qa": "Check style", "test (3)": "Python 3", "lint (3)": "Lint (3)", "b (...)": "b"}
    print_summary({job: SavedJob(job, name, "success") for job, name in names.items()}, 1, "success", 1.0)
    lines = capsys.readouterr().out.splitlines()
    assert [line.removeprefix("✓ success  ") for line in lines[2:6]] == [
        "qa  Check style",
        "test (3)  Python 3",
        "lint (3)",
        "b (...)",
    ]


def test_shows_runner_warnings_between_steps(capsys: pytest.CaptureFixture[str]) -> None:
    reporter = LineReporter(2, quiet=False, verbose=False)
    reporter.on_job_started("it")
    for line in ("Prepared", "##[warning]Skip output 'm' since it may contain secret.", "Cleaned up"):
        reporter.on_line("it", line)
    assert capsys.readouterr().out == "it |   warning: Skip output 'm' since it may contain secret.\n"


def test_shows_service_logs_between_steps(capsys: pytest.CaptureFixture[str]) -> None:
    reporter = LineReporter(2, quiet=False, verbose=False)
    reporter.on_job_started("it")
    reporter.on_step_started("it", "Check", 0)
    for line in ("##[group]Run make check", "shell: bash", "##[endgroup]", "checked"):
        reporter.on_line("it", line)
    reporter.on_step_finished("it", StepResult(("a",), "main", "Check", "success", "success"))
    for name in ("cache", "database"):
        for line in (f"##[group]What {name} said", "ready", "##[endgroup]", "Cleaned up"):
            reporter.on_line("it", line)
    lines = [line.removeprefix("it | ") for line in capsys.readouterr().out.splitlines()]
    assert lines[:2] == ["▸ Check", "  checked"]
    assert lines[3:] == ["  ▸ What cache said", "    ready", "  ▸ What database said", "    ready"]


def test_json_reporter_includes_service_startup(capsys: pytest.CaptureFixture[str]) -> None:
    reporter = ActJsonReporter("ci", quiet=False, verbose=False)
    reporter.on_job_started("it")
    for line in ("Prepared", "##[group]Starting the service cache", "pulled", "##[endgroup]"):
        reporter.on_line("it", line)
    messages = [json.loads(line)["msg"] for line in capsys.readouterr().out.splitlines()]
    assert messages == ["▸ Starting the service cache\n", "pulled\n"]


def test_a_notice_before_the_first_step_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    reporter = LineReporter(1, quiet=False, verbose=False)
    reporter.on_job_started("a")
    reporter.on_line("a", "Isolation: bwrap")
    reporter.on_line("a", "##[notice]Preparing the sandbox")
    assert capsys.readouterr().out == "a |   notice: Preparing the sandbox\n"
