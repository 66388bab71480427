"""Executes the commands in docs/guides/local-runs.md, and compares their output with the page."""

from pathlib import Path

import pytest

from support.git_repository import WorkTree
from support.manual import open_reader

pytestmark = pytest.mark.daemons


def follow_guide(root: Path, end: str = "") -> Path:
    """Follow the guide in a new repository, and return its directory."""
    with open_reader(root) as reader:
        laptop = reader.get_machine("laptop")
        laptop.directory /= "app"
        WorkTree.create(laptop.directory).commit({"README.md": ""})
        reader.follow("guides/local-runs.md", end=end)
    return laptop.directory


def test_the_first_runs_work_and_leave_the_work_tree_unchanged(tmp_path: Path) -> None:
    assert not (follow_guide(tmp_path, end="## Simulate an event") / "report.txt").exists()


@pytest.mark.nightly
def test_the_whole_guide_works(tmp_path: Path) -> None:
    reports = (follow_guide(tmp_path).parent / "reports").rglob("report.txt")
    assert {path.read_text() for path in reports} == {"Testing unit for push\n", "Testing integration for push\n"}
