"""`coterie workflow run` prints what jobs and steps do."""

import json

import pytest

from coterie.cli.render.failed_steps import print_failures
from coterie.cli.render.output import sanitize_output
from coterie.cli.render.run_reporter import WIDTH_MAX, ActJsonReporter, LineReporter, print_summary, shorten_job_name
from coterie.local.store.run_file import SavedJob
from coterie.runner.output.step_records import StepResult


def test_the_ends_of_failed_steps_are_found_among_many_jobs(capsys: pytest.CaptureFixture[str]) -> None:
    show = LineReporter(4, quiet=False, verbose=False)
    for job in ("unit", "lint"):
        show.on_job_started(job)
        show.on_step_started(job, "Check", 0)
        show.on_line(job, "##[endgroup]")
    for number in range(30):
        show.on_line("unit", f"\x1b[31mtest {number}\x1b[0m")
        show.on_line("lint", "fine")
    show.on_step_finished("unit", StepResult(("a",), "main", "Check", "failure", "failure"))
    show.on_step_finished("lint", StepResult(("a",), "main", "Check", "failure", "success"))
    capsys.readouterr()
    print_failures(show.failed)
    lines = capsys.readouterr().out.splitlines()
    assert lines[:3] == ["", "✗ unit: Check", "  test 10"]
    assert lines[-1] == "  test 29"


def test_a_file_gets_no_colours_that_steps_were_made_to_print(capsys: pytest.CaptureFixture[str]) -> None:
    show = LineReporter(2, quiet=False, verbose=False)
    show.on_job_started("it")
    show.on_step_started("it", "Check", 0)
    show.on_line("it", "##[endgroup]")
    show.on_line("it", "\x1b[1;32mgreen\x1b[0m")
    assert capsys.readouterr().out.splitlines()[-1] == "it |   green"


def test_steps_have_no_say_over_the_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.cli.render.output.supports_color", bool)
    written = "\x1b[31mred\x1b[0m\tfine \x1b]0;mine\x07\x1b]52;c;ZXZpbA==\x1b\\\x1b[2J\x1b[1;1H\x1bc\x08\x9b5nend\x1b"
    assert sanitize_output(written) == "\x1b[31mred\x1b[0m\tfine 5nend"
    show = LineReporter(2, quiet=False, verbose=False)
    show.on_job_started("it")
    show.on_step_started("it", "\x1b]0;mine\x07Check", 0)
    assert "mine" not in capsys.readouterr().out


def test_a_long_name_keeps_what_tells_cells_apart() -> None:
    names = [f"linux (ubuntu-22.04, A_VERY_LONG_VARIABLE={number} OTHER={number})" for number in (1, 2)]
    short = [shorten_job_name(name) for name in names]
    assert [len(name) for name in short] == [WIDTH_MAX, WIDTH_MAX]
    assert short[0] != short[1]
    assert shorten_job_name("test (3.12)") == "test (3.12)"


def test_a_job_is_listed_by_its_name_on_github_too(capsys: pytest.CaptureFixture[str]) -> None:
    names = {"qa": "Check style", "test (3)": "Python 3", "lint (3)": "Lint (3)", "b (...)": "b"}
    print_summary({job: SavedJob(job, name, "success") for job, name in names.items()}, 1, "success", 1.0)
    lines = capsys.readouterr().out.splitlines()
    assert [line.removeprefix("✓ success  ") for line in lines[2:6]] == [
        "qa  Check style",
        "test (3)  Python 3",
        "lint (3)",
        "b (...)",
    ]


def test_what_the_runner_warns_of_is_shown_between_steps_too(capsys: pytest.CaptureFixture[str]) -> None:
    show = LineReporter(2, quiet=False, verbose=False)
    show.on_job_started("it")
    for line in ("Prepared", "##[warning]Skip output 'm' since it may contain secret.", "Tidied up"):
        show.on_line("it", line)
    assert capsys.readouterr().out == "it |   warning: Skip output 'm' since it may contain secret.\n"


def test_what_each_service_said_is_shown_between_steps(capsys: pytest.CaptureFixture[str]) -> None:
    show = LineReporter(2, quiet=False, verbose=False)
    show.on_job_started("it")
    show.on_step_started("it", "Check", 0)
    for line in ("##[group]Run make check", "shell: bash", "##[endgroup]", "checked"):
        show.on_line("it", line)
    show.on_step_finished("it", StepResult(("a",), "main", "Check", "success", "success"))
    for name in ("cache", "database"):
        for line in (f"##[group]What {name} said", "ready", "##[endgroup]", "Tidied up"):
            show.on_line("it", line)
    lines = [line.removeprefix("it | ") for line in capsys.readouterr().out.splitlines()]
    assert lines[:2] == ["▸ Check", "  checked"]
    assert lines[3:] == ["  ▸ What cache said", "    ready", "  ▸ What database said", "    ready"]


def test_services_that_start_before_the_first_step_are_told_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    show = ActJsonReporter("ci", quiet=False, verbose=False)
    show.on_job_started("it")
    for line in ("Prepared", "##[group]Starting the service cache", "pulled", "##[endgroup]"):
        show.on_line("it", line)
    messages = [json.loads(line)["msg"] for line in capsys.readouterr().out.splitlines()]
    assert messages == ["▸ Starting the service cache\n", "pulled\n"]
