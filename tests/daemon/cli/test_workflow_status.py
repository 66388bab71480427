"""A failed run tells of its steps, what they pointed out, and their summaries."""

import pytest

from coterie.cli.render.log_text import convert_html_blocks
from coterie.cluster.views import JobStepsView, StepView
from coterie_protocols.clock.ops import Status
from coterie_protocols.scheduling.step_records import Annotation
from support.cli_runner import Cli
from support.fake_daemon import RUN, T0, T1, FakeDaemon, make_job_view, make_run_view


def step(name: str, status: Status = "success", *annotations: Annotation, reason: str = "") -> StepView:
    return StepView(1, name, status, status, T0, T1, reason, annotations, f"# Of {name}\n" if name == "Test" else "")


def note(message: str, line: int | None = None) -> Annotation:
    return Annotation("warning", message, "", "src/a.py" if line else "", line, None, None, None)


@pytest.fixture
def double() -> FakeDaemon:
    double = FakeDaemon()
    jobs = (
        make_job_view("build", "failure", reason="step 'Test': exit code 1"),
        make_job_view("lint"),
        make_job_view("far"),
    )
    double.run_views = {RUN: make_run_view(status="failure", jobs=jobs)}
    double.job_steps = (
        JobStepsView("build", (step("Test", "failure", reason="exit code 1"), step("Publish", "skipped")), ""),
        JobStepsView("lint", (step("Check", "success", note("too long", 7), note("one\ntwo")),), ""),
        JobStepsView("far", (), "no peer in reach has it"),
    )
    return double


def test_the_steps_of_failed_jobs_and_the_annotations_of_all(cli: Cli) -> None:
    shown = cli("workflow", "status", RUN).out
    assert "✗  Test" in shown
    assert "–  Publish" in shown
    assert "✓  Check" not in shown
    assert "! lint  src/a.py:7  too long\n  ! lint\n      one\n      two\n" in shown
    assert "far  its steps cannot be had now: no peer in reach has it" in shown
    assert "coterie workflow logs abcdefghijkl build" in shown
    assert "coterie workflow summary abcdefghijkl" in shown
    assert "✓  Check" in cli("workflow", "status", RUN, "--all").out
    steps = cli("workflow", "status", RUN, "--json").json()["steps"]
    assert [[each["summary"] for each in job["steps"]] for job in steps] == [[None, ""], [""], []]


def test_only_a_run_that_has_ended_took_some_time(cli: Cli, double: FakeDaemon) -> None:
    assert ", took " in cli("workflow", "status", RUN).lines[1]
    double.run_views = {RUN: make_run_view(status="running")}
    assert " by " in (line := cli("workflow", "status", RUN).lines[1])
    assert "took" not in line


def test_summaries_are_printed_as_they_are_where_no_terminal_is(cli: Cli) -> None:
    result = cli("workflow", "summary", RUN)
    assert result.out == "# build\n\n# Of Test\n\n"
    assert "far: no peer in reach has it" in result.err
    assert cli("workflow", "summary", RUN, "build").out == "# Of Test\n\n"
    assert "left no summary" in cli("workflow", "summary", RUN, "lint").err
    assert cli("workflow", "summary", RUN, "--json").json()["schema"] == "coterie.run-steps/1"


def test_html_in_markdown_becomes_markdown_and_control_characters_go() -> None:
    table = "<table><tr><th>A</th></tr><tr><td>1</td></tr></table>"
    text = convert_html_blocks(f"# x\n\n{table}\n\n- *b*\x1b]0;title\x07\n")
    assert text.startswith("# x\n")
    assert "| A |\n| --- |\n| 1 |\n" in text
    assert text.endswith("- *b*]0;title\n")


def test_a_watched_run_that_fails_ends_with_what_the_failed_step_printed(cli: Cli, double: FakeDaemon) -> None:
    before, during, later = (f"2026-11-21T{time}.000Z" for time in ("11:59:59", "12:00:01", "12:00:04"))
    heading = f"{during} ##[group]Run make\n{during} make\n{during} ##[endgroup]\n"
    printed = "".join(f"{during} test {number}\n" for number in range(30))
    log = f"{before} earlier\n{heading}{printed}{during} ##[error]exit code 1\n{later} tidied up\n"
    double.job_logs = {"build": log.encode()}
    lines = cli("workflow", "watch", RUN).out.splitlines()
    begin = lines.index("✗ build: Test")
    assert lines[begin + 1 :] == [*(f"  test {number}" for number in range(11, 30)), "  error: exit code 1"]
    double.job_logs = {}
    assert "✗ build: Test" not in cli("workflow", "watch", RUN).out
