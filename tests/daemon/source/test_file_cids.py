"""A cached CID is returned only for the version of a file from which it was computed."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from coterie.source import file_cids
from coterie.source.file_cids import TICK_NS, FileCids, prune_file_cids

WHOLE = [range(4)]
SECOND_NS = 10**9


@pytest.fixture
def path(tmp_path, monkeypatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "file").write_bytes(b"text")
    os.utime(tmp_path / "file", (1, 1))
    return tmp_path / "file"


def record(path: Path, edit: bytes = b"") -> None:
    with path.open("rb") as file:
        cids = FileCids(file.fileno())
        cids.add(WHOLE, "cid")
        if edit:
            path.write_bytes(edit)
        cids.save()


def look_up(path: Path) -> str | None:
    with path.open("rb") as file:
        return FileCids(file.fileno()).get(WHOLE)


def test_an_edit_of_the_same_size_invalidates_an_entry(path: Path) -> None:
    record(path)
    assert look_up(path) == "cid"
    path.write_bytes(b"TEXT")
    assert look_up(path) is None


def test_a_file_that_changes_while_it_is_read_is_not_recorded(path: Path) -> None:
    record(path, edit=b"TEXT")
    assert look_up(path) is None


def test_a_file_that_was_written_in_this_tick_is_not_recorded(path: Path, monkeypatch) -> None:
    path.write_bytes(b"text")
    monkeypatch.setattr(file_cids, "time", SimpleNamespace(time_ns=lambda: path.stat().st_ctime_ns + TICK_NS - 1))
    record(path)
    assert look_up(path) is None


@pytest.mark.parametrize(("age_s", "is_stable"), [(1, False), (3, True)])
def test_whole_seconds_need_an_old_ctime(age_s: int, is_stable: bool) -> None:
    status = SimpleNamespace(st_mtime_ns=0, st_ctime_ns=100 * SECOND_NS)
    assert file_cids._would_show_edit(status, (100 + age_s) * SECOND_NS) == is_stable


def test_damaged_and_unused_entries_are_dropped(path: Path) -> None:
    record(path)
    [entry] = path.parent.rglob("*.json")
    entry.write_text("[")
    assert look_up(path) is None
    prune_file_cids()
    assert entry.exists()
    os.utime(entry, (1, 1))
    prune_file_cids()
    assert not entry.exists()
