"""Tests that the log index finds lines, steps and errors regardless of chunk boundaries."""

from random import Random

import pytest

from coterie.cluster.overview import log_index
from coterie.cluster.overview.log_index import (
    LogIndex,
    TitlePattern,
    build_groups,
    build_groups_from_titles,
    find_failure_line,
)
from coterie.cluster.views import StepView

LINES = (
    "00 Job build on peer-1",
    "01 ##[group]Build",
    "01 make",
    "01 ##[endgroup]",
    "02 ##[group]fold",
    "02 in it",
    "02 ##[endgroup]",
    "02 ##[error]a warning that was none",
    "03 ##[group]Test",
    "03 make test",
    "03 ##[endgroup]",
    "04 é expected 4",
    "04 ##[error]src/a.py:7: expected 4, got 5",
    "04 ##[error]Process completed with exit code 1.",
    "05 the end",
)


def make_timestamp(second: str) -> str:
    return f"2026-11-21T14:31:{second}.000Z"


LOG = "".join(f"{make_timestamp(line[:2])} {line[3:]}\n" for line in LINES).encode()


def make_step(number: int, name: str, start: str, end: str, status: str = "success") -> StepView:
    return StepView(number, name, status, status, make_timestamp(start), make_timestamp(end), "", (), "")


BUILD, TEST = make_step(1, "Build", "01", "02"), make_step(2, "Test", "03", "04", "failure")


def build_index(*chunks: bytes) -> LogIndex:
    index = LogIndex()
    for chunk in chunks:
        index.feed(chunk)
    return index


def test_finds_steps_and_their_nested_groups() -> None:
    groups = build_groups(build_index(LOG), (BUILD, TEST), 100)
    assert [(group.name, group.start, group.end, group.step) for group in groups] == [
        ("Build", 2, 8, 1),
        ("Build", 2, 4, None),
        ("fold", 5, 7, None),
        ("Test", 9, 15, 2),
        ("Test", 9, 11, None),
    ]


def test_a_background_step_that_finishes_last_keeps_its_place_in_the_log() -> None:
    groups = build_groups(build_index(LOG), (make_step(1, "Test", "03", "04"), make_step(2, "Build", "01", "05")), 0)
    assert [(group.name, group.start, group.end) for group in groups] == [("Build", 2, 8), ("Test", 9, 15)]


def test_a_step_that_never_started_has_no_lines() -> None:
    assert [group.name for group in build_groups(build_index(LOG), (make_step(1, "Skipped", "02", "02"), TEST), 0)] == [
        "Test"
    ]


def test_a_failure_is_found_at_its_first_error_within_the_step() -> None:
    assert find_failure_line(build_index(LOG), TEST) == 13
    assert find_failure_line(build_index(LOG), make_step(1, "Build", "01", "01", "failure")) == 2
    assert find_failure_line(build_index(LOG), make_step(1, "Gone", "06", "06", "failure")) is None


@pytest.mark.parametrize("seed", range(20))
def test_chunk_boundaries_do_not_affect_the_index(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_index, "CHECKPOINT_INTERVAL_BYTES", 100)
    random = Random(seed)
    boundaries = sorted(random.sample(range(len(LOG)), 9))
    index = build_index(*[LOG[a:b] for a, b in zip([0, *boundaries], [*boundaries, len(LOG)], strict=True)])
    assert index.total == len(LINES)
    assert build_groups(index, (BUILD, TEST), 100) == build_groups(build_index(LOG), (BUILD, TEST), 100)
    assert index.errors == build_index(LOG).errors
    for line in range(1, len(LINES) + 1):
        first, offset = index.find_checkpoint(line)
        assert first <= line
        assert LOG[:offset].count(b"\n") == first - 1
        assert offset == 0 or LOG[offset - 1 : offset] == b"\n"


def test_an_unterminated_line_is_counted() -> None:
    assert build_index(b"").total == 0
    assert build_index(b"a\nb").total == 2
    assert build_index(b"a\nb", b"c\n").total == 2


def test_long_headings_and_errors_do_not_fill_the_index() -> None:
    long_marks = "".join(f"{make_timestamp('00')} ##[{kind}]{'x' * 60_000}\n" for kind in ("group", "error"))
    index = build_index(long_marks.encode() * 100, LOG)
    marks = (*index.errors, *(fold.heading for fold in index.folds))
    assert sum(len(mark.text) for mark in marks) <= 1024 * 1024
    assert [group.name for group in build_groups(index, [BUILD, TEST], 0)] == ["Build", "Test"]
    assert find_failure_line(index, TEST) == 213


def test_the_index_size_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_index, "MARKS_MAX", 3)
    monkeypatch.setattr(log_index, "LINE_BYTES_MAX", 10)
    index = build_index(LOG * 5, b"x" * 1000)
    assert (len(index.errors), len(index.folds)) == (3, 3)
    assert index.total == 5 * len(LINES) + 1
    assert len(index._partial_line) == 10


def test_the_steps_of_a_running_job_are_found_by_their_titles() -> None:
    titles = [TitlePattern(pattern) for pattern in ("Build", "Skipped", "*", "*es*", "Later")]
    groups = build_groups_from_titles(build_index(LOG), titles, 0)
    assert [(group.name, group.start, group.end, group.step, group.status) for group in groups] == [
        ("Build", 2, 8, 1, None),
        ("Test", 9, 15, 4, None),
    ]


def test_a_shared_log_is_indexed_for_a_single_job() -> None:
    shared = "".join(f"{make_timestamp(line[:2])} {job} | {line[3:]}\n" for line in LINES for job in ("a", "b"))
    index = LogIndex("b | ")
    index.feed(shared.encode())
    steps = [(group.name, group.start, group.end) for group in build_groups(index, (BUILD, TEST), 0)]
    assert steps == [("Build", 4, 17), ("Test", 18, 30)]
