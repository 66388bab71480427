"""Tests that the lines, steps and errors of a log are found, in whatever pieces its bytes come."""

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


def at(second: str) -> str:
    return f"2026-11-21T14:31:{second}.000Z"


LOG = "".join(f"{at(line[:2])} {line[3:]}\n" for line in LINES).encode()


def step(number: int, name: str, began: str, ended: str, status: str = "success") -> StepView:
    return StepView(number, name, status, status, at(began), at(ended), "", (), "")


BUILD, TEST = step(1, "Build", "01", "02"), step(2, "Test", "03", "04", "failure")


def indexed(*chunks: bytes) -> LogIndex:
    index = LogIndex()
    for chunk in chunks:
        index.feed(chunk)
    return index


def test_steps_and_the_folds_in_them_are_found() -> None:
    groups = build_groups(indexed(LOG), (BUILD, TEST), 100)
    assert [(group.name, group.start, group.end, group.step) for group in groups] == [
        ("Build", 2, 8, 1),
        ("Build", 2, 4, None),
        ("fold", 5, 7, None),
        ("Test", 9, 15, 2),
        ("Test", 9, 11, None),
    ]


def test_a_step_that_never_began_has_no_lines() -> None:
    assert [each.name for each in build_groups(indexed(LOG), (step(1, "Skipped", "02", "02"), TEST), 0)] == ["Test"]


def test_a_failure_is_found_at_its_first_error_within_the_step() -> None:
    assert find_failure_line(indexed(LOG), TEST) == 13
    assert find_failure_line(indexed(LOG), step(1, "Build", "01", "01", "failure")) == 2
    assert find_failure_line(indexed(LOG), step(1, "Gone", "06", "06", "failure")) is None


@pytest.mark.parametrize("seed", range(20))
def test_the_pieces_in_which_a_log_comes_change_nothing(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_index, "CHECKPOINT_INTERVAL_BYTES", 100)
    random = Random(seed)
    cuts = sorted(random.sample(range(len(LOG)), 9))
    index = indexed(*[LOG[a:b] for a, b in zip([0, *cuts], [*cuts, len(LOG)], strict=True)])
    assert index.total == len(LINES)
    assert build_groups(index, (BUILD, TEST), 100) == build_groups(indexed(LOG), (BUILD, TEST), 100)
    assert index.errors == indexed(LOG).errors
    for line in range(1, len(LINES) + 1):
        first, offset = index.find_checkpoint(line)
        assert first <= line
        assert LOG[:offset].count(b"\n") == first - 1
        assert offset == 0 or LOG[offset - 1 : offset] == b"\n"


def test_a_line_that_has_not_ended_counts() -> None:
    assert indexed(b"").total == 0
    assert indexed(b"a\nb").total == 2
    assert indexed(b"a\nb", b"c\n").total == 2


def test_what_is_kept_of_a_log_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_index, "MARKS_MAX", 3)
    monkeypatch.setattr(log_index, "LINE_BYTES_MAX", 10)
    index = indexed(LOG * 5, b"x" * 1000)
    assert (len(index.errors), len(index.folds)) == (3, 3)
    assert index.total == 5 * len(LINES) + 1
    assert len(index._partial_line) == 10


def test_the_steps_of_a_job_that_goes_on_are_found_by_their_titles() -> None:
    titles = [TitlePattern(pattern) for pattern in ("Build", "Skipped", "*", "*es*", "Later")]
    groups = build_groups_from_titles(indexed(LOG), titles, 0)
    assert [(group.name, group.start, group.end, group.step, group.status) for group in groups] == [
        ("Build", 2, 8, 1, None),
        ("Test", 9, 15, 4, None),
    ]


def test_in_a_log_of_several_jobs_the_steps_are_those_of_one() -> None:
    shared = "".join(f"{at(line[:2])} {job} | {line[3:]}\n" for line in LINES for job in ("a", "b"))
    index = LogIndex("b | ")
    index.feed(shared.encode())
    steps = [(group.name, group.start, group.end) for group in build_groups(index, (BUILD, TEST), 0)]
    assert steps == [("Build", 4, 17), ("Test", 18, 30)]
