"""Tests the markers that identify jobs that were running when a daemon was killed."""

from pathlib import Path

import pytest

from coterie.node.peer.unfinished_tasks import UnfinishedTasks
from coterie_protocols.encoding import event_cid_from_digest

CLAIM, OTHER = event_cid_from_digest(bytes(32)), event_cid_from_digest(b"\1" * 32)


def test_task_is_tracked_while_it_runs(tmp_path: Path) -> None:
    tasks = UnfinishedTasks(tmp_path / "unfinished", "boot")
    with tasks.track(CLAIM):
        assert UnfinishedTasks(tmp_path / "unfinished", "boot").find_interrupted() == {CLAIM}
        with pytest.raises(ZeroDivisionError), tasks.track(OTHER):
            raise ZeroDivisionError
    assert not tasks.find_interrupted()


def test_reboot_and_clean_stop_report_no_interrupted_tasks(tmp_path: Path) -> None:
    tasks = UnfinishedTasks(tmp_path, "boot")
    with tasks.track(CLAIM):
        assert not UnfinishedTasks(tmp_path, "the next boot").find_interrupted()
        tasks.clear()
        assert not tasks.find_interrupted()
