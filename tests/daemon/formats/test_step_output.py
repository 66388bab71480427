"""Tests the selection of a step's lines from the log of its job."""

import pytest

from coterie.cluster.views import StepView
from coterie.formats.log_lines import select_step_lines, strip_header


def format_time(second: int) -> str:
    return f"2026-01-01T00:00:0{second}.000Z"


def make_step(name: str, start: int, end: int, status: str = "success") -> StepView:
    return StepView(1, name, status, status, format_time(start), format_time(end), "false", (), "")


def make_header(second: int, name: str) -> list[str]:
    return [f"{second} ##[group]{name}", f"{second} script of {name}", f"{second} ##[endgroup]"]


def extract(lines: list[str], steps: list[StepView]) -> list[str]:
    """Return the output of the failed step. Each line starts with its second."""
    [failed] = [step for step in steps if step.conclusion == "failure"]
    log = [f"{format_time(int(line[0]))} {line[2:]}" for line in lines]
    return strip_header(select_step_lines(log, steps, [failed]), failed)


@pytest.mark.parametrize(
    ("following", "status"),
    [([*make_header(1, "Upload"), "1 uploaded"], "success"), (["1 Skipped Upload: false"], "skipped")],
)
def test_output_excludes_a_step_that_begins_in_the_same_millisecond(following: list[str], status: str) -> None:
    output = ["##[error]first", "##[group]Details", "no such module", "##[endgroup]", "##[error]exit code 1"]
    log = [*make_header(0, "Test"), *(f"1 {text}" for text in output), *following]
    assert extract(log, [make_step("Test", 0, 1, "failure"), make_step("Upload", 1, 1, status)]) == output


@pytest.mark.parametrize("names", ["abc", "aaa"])
def test_steps_that_share_a_millisecond_are_told_apart(names: str) -> None:
    steps = [make_step(name, 0, 0, "failure" if index == 1 else "success") for index, name in enumerate(names)]
    log = [line for index, name in enumerate(names) for line in (*make_header(0, name), f"0 ##[error]{index}")]
    assert extract(log, steps) == ["##[error]1"]


@pytest.mark.parametrize(("position", "second"), [(0, 0), (0, 1), (3, 1), (3, 2), (4, 3), (5, 3)])
def test_a_concurrent_step_can_start_anywhere(position: int, second: int) -> None:
    log = [*make_header(1, "Test"), "2 got 41", "3 ##[error]exit code 1", "4 later"]
    log[position:position] = make_header(second, "Server")
    steps = [make_step("Test", 1, 3, "failure"), make_step("Server", second, 5)]
    assert extract(log, steps) == ["got 41", "##[error]exit code 1"]


def test_a_log_without_its_start_still_yields_the_error() -> None:
    steps = [make_step("Test", 1, 3, "failure"), make_step("Server", 0, 5)]
    assert extract(["2 got 41", "3 ##[error]exit code 1", "4 later"], steps) == ["got 41", "##[error]exit code 1"]
