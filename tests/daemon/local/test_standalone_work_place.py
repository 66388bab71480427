"""Tests the folders in which jobs of runs without a daemon work."""

import os
from pathlib import Path

from coterie.local.execute import lock_work_dir
from coterie.sandbox.workspace import TRASH_DIR


def test_the_next_run_is_where_the_last_one_was(tmp_path: Path) -> None:
    with lock_work_dir(tmp_path / "top") as first:
        (first / "left").mkdir(parents=True)
    with lock_work_dir(tmp_path / "top") as second:
        assert second == first
        assert not second.exists()


def test_two_runs_at_once_are_apart(tmp_path: Path) -> None:
    with lock_work_dir(tmp_path) as first, lock_work_dir(tmp_path) as second:
        assert first != second


def test_large_workspaces_are_removed_by_a_process_that_nobody_waits_for(tmp_path: Path) -> None:
    killed = tmp_path / f"{TRASH_DIR}-1"
    killed.mkdir()
    with lock_work_dir(tmp_path) as place:
        (place / TRASH_DIR / "workspace").mkdir(parents=True)
    assert list(place.iterdir()) == []
    _, status = os.waitpid(-1, 0)
    assert status == 0
    assert list(tmp_path.glob(f"{TRASH_DIR}-*")) == []
