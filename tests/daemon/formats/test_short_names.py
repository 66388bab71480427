"""Tests for the short names of jobs and workflows."""

import pytest

from coterie.formats.short_names import match_jobs, matches_path

JOBS = ("test (Linux, 3.1)", "test (Linux, 3.12)", "test (macos, 3.12)", "tests-docs", "call / lint")


@pytest.mark.parametrize(
    ("name", "positions"),
    [
        ("test", [0, 1, 2]),
        ("tests", [3]),
        ("3.1", [0]),
        ("3.12 linux", [1]),
        ("test/macos", [2]),
        ("lint", [4]),
        ("()", []),
    ],
)
def test_selects_jobs(name: str, positions: list[int]) -> None:
    assert match_jobs(name, JOBS) == [JOBS[position] for position in positions]


def test_selects_workflows() -> None:
    names = ("ci", "CI.yml", "workflows/ci", "app:ci", "acme/app:ci.yml", "i", "pp:ci", "other:ci", "app")
    path = "localhost:3000/acme/app:.github/workflows/ci.yml"
    assert tuple(name for name in names if matches_path(name, path)) == names[:5]
