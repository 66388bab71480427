"""Tests the work directories of standalone runs."""

import os
from pathlib import Path

import psutil

from coterie.app.local.execute import lock_work_dir
from coterie.sandbox.workspace import TRASH_DIR


def test_consecutive_runs_reuse_the_work_directory(tmp_path: Path) -> None:
    with lock_work_dir(tmp_path / "top") as first:
        (first / "left").mkdir(parents=True)
    with lock_work_dir(tmp_path / "top") as second:
        assert second == first
        assert not second.exists()


def test_concurrent_runs_get_separate_directories(tmp_path: Path) -> None:
    with lock_work_dir(tmp_path) as first, lock_work_dir(tmp_path) as second:
        assert first != second


def test_trash_is_removed_by_a_background_process(tmp_path: Path) -> None:
    stale_trash = tmp_path / f"{TRASH_DIR}-1"
    stale_trash.mkdir()
    earlier_children = set(psutil.Process().children())
    with lock_work_dir(tmp_path) as work_dir:
        (work_dir / TRASH_DIR / "workspace").mkdir(parents=True)
    assert list(work_dir.iterdir()) == []
    [cleaner] = set(psutil.Process().children()) - earlier_children
    _, status = os.waitpid(cleaner.pid, 0)
    assert status == 0
    assert list(tmp_path.glob(f"{TRASH_DIR}-*")) == []
