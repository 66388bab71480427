"""Tests for how a failed run shows its steps, annotations and summaries."""

import re
from dataclasses import replace

import pytest

from coterie.cli.render.log_text import convert_html_blocks, print_markdown
from coterie.cluster.views import JobStepsView, StepView
from coterie_protocols.clock.ops import Status
from coterie_protocols.scheduling.tasks.step_records import Annotation
from support.cli_runner import Cli
from support.fake_daemon import RUN, T0, T1, FakeDaemon, make_job_view, make_run_view


def make_step(name: str, status: Status = "success", *annotations: Annotation, reason: str = "") -> StepView:
    return StepView(1, name, status, status, T0, T1, reason, annotations, f"# Of {name}\n" if name == "Test" else "")


def make_annotation(message: str, line: int | None = None) -> Annotation:
    return Annotation("warning", message, "", "src/a.py" if line else "", line, None, None, None)


@pytest.fixture
def fake_daemon() -> FakeDaemon:
    fake_daemon = FakeDaemon()
    jobs = (
        make_job_view("build", "failure", reason="step 'Test': exit code 1"),
        make_job_view("lint"),
        make_job_view("far"),
    )
    fake_daemon.run_views = {RUN: make_run_view(status="failure", jobs=jobs)}
    fake_daemon.job_steps = (
        JobStepsView(
            "build", (make_step("Test", "failure", reason="exit code 1"), make_step("Publish", "skipped")), ""
        ),
        JobStepsView(
            "lint", (make_step("Check", "success", make_annotation("too long", 7), make_annotation("one\ntwo")),), ""
        ),
        JobStepsView("far", (), "no peer in reach has it"),
    )
    return fake_daemon


def test_called_jobs_replace_their_caller_except_in_json(cli: Cli, fake_daemon: FakeDaemon) -> None:
    failed = [make_job_view(name, "failure") for name in ("call / inner / a", "call / inner", "call", "last")]
    jobs = (*failed, make_job_view("last / b"), make_job_view("good / c"), make_job_view("good"))
    fake_daemon.run_views, fake_daemon.job_steps = {RUN: make_run_view(status="failure", jobs=jobs)}, ()
    rows = [line.strip().partition("  ")[0] for line in cli("status", RUN).lines if "✗ f" in line or "✓ s" in line]
    assert rows[1:] == ["call / inner / a", "last", "last / b", "good / c"]
    assert len(cli("status", RUN, "--json").json()["jobs"]) == len(jobs)


def test_shows_steps_of_failed_jobs_and_all_annotations(cli: Cli) -> None:
    output = cli("workflow", "status", RUN).out
    assert "✗  Test" in output
    assert "–  Publish" in output
    assert "✓  Check" not in output
    assert "! lint  src/a.py:7  too long\n  ! lint\n      one\n      two\n" in output
    assert "far  steps unavailable: no peer in reach has it" in output
    assert "coterie logs abcdefghijkl build" in output
    assert "coterie summary abcdefghijkl" in output
    assert "✓  Check" in cli("workflow", "status", RUN, "--all").out
    steps = cli("workflow", "status", RUN, "--json").json()["steps"]
    assert [[step_view["summary"] for step_view in job["steps"]] for job in steps] == [[None, ""], [""], []]


def test_only_a_finished_run_shows_a_duration(cli: Cli, fake_daemon: FakeDaemon) -> None:
    assert ", took " in cli("workflow", "status", RUN).lines[1]
    fake_daemon.run_views = {RUN: make_run_view(status="running")}
    assert " by " in (line := cli("workflow", "status", RUN).lines[1])
    assert "took" not in line


def test_summaries_are_printed_raw_without_a_terminal(cli: Cli) -> None:
    result = cli("workflow", "summary", RUN)
    assert result.out == "# build\n\n# Of Test\n\n"
    assert "far: no peer in reach has it" in result.err
    assert cli("workflow", "summary", RUN, "build").out == "# Of Test\n\n"
    assert "no step wrote a summary" in cli("workflow", "summary", RUN, "lint").err
    assert "no step wrote a summary" not in cli("workflow", "summary", RUN, "far").err
    assert cli("workflow", "summary", RUN, "--json").json()["schema"] == "coterie.run-steps/1"


def test_converts_html_to_markdown_and_strips_control_characters() -> None:
    table = "<table><tr><th>A</th></tr><tr><td>1</td></tr></table>"
    text = convert_html_blocks(f"# x\n\n{table}\n\n- *b*\x1b]0;title\x07\n")
    assert text.startswith("# x\n")
    assert "| A |\n| --- |\n| 1 |\n" in text
    assert text.endswith("- *b*]0;title\n")


@pytest.mark.parametrize("source", ["<p>&#27;]0;title&#7;</p>", "<http://a.example/%1B]0;title%C2%9C>"])
def test_escaped_control_characters_in_a_summary_cannot_control_the_terminal(
    source: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setenv("CLICOLOR_FORCE", "1")
    print_markdown(source)
    shown = re.sub(r"\x1b\[[0-9;]*m|\x1b\]8;[ -~]*\x1b\\", "", capsys.readouterr().out)  # rich's colors and links
    assert "]0;title" in shown
    assert shown.strip().isprintable()


def test_watch_ends_with_the_output_of_the_failed_step(cli: Cli, fake_daemon: FakeDaemon) -> None:
    before, during, later = (f"2026-11-21T{time}.000Z" for time in ("11:59:59", "12:00:01", "12:00:04"))
    heading = f"{during} ##[group]Run make\n{during} make\n{during} ##[endgroup]\n"
    printed = "".join(f"{during} test {number}\n" for number in range(30))
    log = f"{before} earlier\n{heading}{printed}{during} ##[error]exit code 1\n{later} cleaned up\n"
    fake_daemon.job_logs = {"build": log.encode()}
    lines = cli("workflow", "watch", RUN).out.splitlines()
    begin = lines.index("✗ build: Test")
    assert lines[begin + 1 :] == [*(f"  test {number}" for number in range(11, 30)), "  error: exit code 1"]
    fake_daemon.job_logs = {}
    assert "✗ build: Test" not in cli("workflow", "watch", RUN).out


@pytest.mark.parametrize("command", ["status", "watch", "explain", "list"])
def test_a_job_is_shown_by_its_name(cli: Cli, fake_daemon: FakeDaemon, command: str) -> None:
    job = make_job_view("build", "failure", reason="exit code 1")
    named = replace(job, name="Compile\x1b[2J all")
    fake_daemon.run_views = {RUN: make_run_view(status="failure", jobs=(named,))}
    assert "Compile all" in cli("workflow", command, *([] if command == "list" else [RUN])).out
