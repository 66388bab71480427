"""Tests the attribution of log lines to concurrent steps."""

from coterie.actions.runner.output.step_lines import StepLines
from coterie.cluster.overview.log_index import LogIndex, build_groups, find_failure_line
from coterie.cluster.views import StepView
from coterie_protocols.scheduling.tasks.step_records import LINE_RANGES_MAX, LineRange

TIME = "2026-01-01T00:00:00.000Z"


def test_a_step_has_all_lines_since_its_first_except_those_of_other_steps() -> None:
    lines = StepLines()
    lines.start("a")
    lines.start("b")
    for step, first, last in (("b", 2, 3), ("a", 4, 5), ("b", 7, 7), ("b", 8, 9), ("a", 10, 10)):
        lines.add(step, first, last)
    assert lines.finish("a", 11) == (LineRange(4, 6), LineRange(10, 11))
    assert lines.finish("b", 11) == (LineRange(2, 3), LineRange(6, 9), LineRange(11, 11))
    lines.start("alone")
    lines.add("alone", 12, 12)
    assert lines.finish("alone", 12) == ()


def test_too_many_ranges_are_merged_without_losing_a_line() -> None:
    lines, count = StepLines(), 4 * LINE_RANGES_MAX
    lines.start("0")
    lines.start("1")
    for number in range(1, count + 1):
        lines.add(str(number % 2), number, number)
    ranges = lines.finish("1", count)
    assert len(ranges) == LINE_RANGES_MAX
    assert {number for item in ranges for number in range(item.first, item.last + 1)} >= set(range(1, count, 2))


def test_the_log_viewer_tells_steps_with_the_same_heading_apart() -> None:
    index = LogIndex()
    texts = ("##[group]Test", "##[group]Test", "##[error]tolerated", "##[error]real")
    index.feed("".join(f"{TIME} {text}\n" for text in texts).encode())
    ranges = (LineRange(2, 2), LineRange(4, 4))
    failed = StepView(1, "Test", "failure", "failure", TIME, TIME, "", (), "", line_ranges=ranges)
    other = StepView(2, "Test", "success", "success", TIME, TIME, "", (), "")
    assert [group.status for group in build_groups(index, [failed, other], 0)] == ["success", "failure"]
    assert find_failure_line(index, failed) == 4
