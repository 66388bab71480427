"""Files are delivered as they are, and a delivery can be interrupted and repeated."""

import hashlib
import io
import os
import signal
import stat
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from coterie.features.exec.local.delivery_log import read_deliveries
from coterie.features.exec.local.records import Destination, locate_record, write_record
from coterie.features.exec.receive.local_files import NOTES_KEPT_MAX, LocalFiles
from coterie.formats.file_archive import FileEntry
from coterie.formats.parts import Part
from coterie.lists.large_content import LargeContent
from coterie.source.file_cids import FileCids

TIME_NS = 981_158_400_000_000_000


def file(name: str, text: str, mode: int = 0o644, mtime_ns: int = TIME_NS):
    return FileEntry(name, stat.S_IFREG | mode, mtime_ns, len(text)), io.BytesIO(text.encode())


def directory(name: str, mode: int = 0o755):
    return FileEntry(name, stat.S_IFDIR | mode, TIME_NS, 0), None


def deliver(top: Path, *owners) -> LocalFiles:
    with closing(LocalFiles(Destination(str(top), ["out"]), force=False)) as files:
        for number, entries in enumerate(owners, 1):
            for entry, content in entries:
                files.write(entry, content, number)
    return files


def read_tree(top: Path) -> dict[str, str]:
    return {str(path.relative_to(top)): path.read_text() for path in top.glob("out/**/*") if path.is_file()}


def test_a_read_only_directory_is_delivered_twice(tmp_path) -> None:
    for text in ("first", "second"):
        files = deliver(tmp_path, [directory("out/d", 0o555), directory("out/d/e"), file("out/d/a", text, 0o4400)])
        assert not files.notes.problems
        assert read_tree(tmp_path) == {"out/d/a": text}
        for name, mode in (("d", 0o555), ("d/e", 0o755), ("d/a", 0o400)):
            status = (tmp_path / "out" / name).stat()
            assert stat.S_IMODE(status.st_mode) == mode
            assert status.st_mtime_ns == TIME_NS


def test_a_directory_that_the_user_has_protected_stays_so(tmp_path) -> None:
    deliver(tmp_path, [directory("out/d")])
    (tmp_path / "out" / "d").chmod(0o555)
    deliver(tmp_path, [directory("out/d")])
    assert stat.S_IMODE((tmp_path / "out" / "d").stat().st_mode) == 0o555


def test_unchanged_content_gets_its_new_time_but_a_hard_link_does_not(tmp_path) -> None:
    deliver(tmp_path, [file("out/a", "x"), file("out/b", "x")])
    os.link(tmp_path / "out" / "b", tmp_path / "backup")
    files = deliver(tmp_path, [file(name, "x", mtime_ns=2 * TIME_NS) for name in ("out/a", "out/b")])
    assert not files.notes.replaced
    assert {path.stat().st_mtime_ns for path in (tmp_path / "out").iterdir()} == {2 * TIME_NS}
    assert (tmp_path / "backup").stat().st_mtime_ns == TIME_NS


def test_names_that_differ_in_case_are_kept_apart_where_they_would_be_one_file(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("coterie.features.exec.receive.local_files.ignores_case", lambda *_: True)
    files = deliver(tmp_path, [file("out/Caf\xe9", "1")], [file("out/cafe\u0301", "2")])
    assert len(files.notes.problems) == 1
    assert read_tree(tmp_path) == {"out/Caf\xe9": "1", "out/cafe\u0301.batch-002": "2"}


def test_a_directory_in_conflict_with_a_file_is_kept_whole(tmp_path) -> None:
    second = [directory("out/a"), file("out/a/x", "2"), file("out/a/y", "2")]
    files = deliver(tmp_path, [file("out/a", "1")], second)
    assert len(files.notes.problems) == 1
    assert read_tree(tmp_path) == {"out/a": "1", "out/a.batch-002/x": "2", "out/a.batch-002/y": "2"}


def test_a_file_in_conflict_with_a_directory_is_kept(tmp_path) -> None:
    files = deliver(tmp_path, [file("out/a/x", "1")], [file("out/a", "2")])
    assert "both wrote out/a;" in files.notes.problems[0]
    assert read_tree(tmp_path) == {"out/a/x": "1", "out/a.batch-002": "2"}


def test_a_local_edit_hides_no_conflict(tmp_path) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "a").write_text("mine")
    files = deliver(tmp_path, [file("out/a", "1")], [file("out/a", "2")])
    assert files.notes.changed == ["out/a"]
    assert "both wrote out/a;" in files.notes.problems[0]
    assert read_tree(tmp_path) == {"out/a": "mine", "out/a.batch-002": "2"}


KILLED_CLIENT = """
import io, os, sys
from coterie.features.exec.receive.local_files import LocalFiles
from coterie.features.exec.local.records import Destination
from coterie.formats.file_archive import FileEntry

def replace_and_die(*arguments, replace=os.replace, **keywords):
    if sys.argv[2] == "after":
        replace(*arguments, **keywords)
    os.kill(os.getpid(), 9)

os.replace = replace_and_die
files = LocalFiles(Destination(sys.argv[1], ["out"]), False)
files.write(FileEntry("out/db", 0o100644, 0, 6), io.BytesIO(b"second"), 1)
"""


@pytest.mark.parametrize("text", ["second", "third"])
@pytest.mark.parametrize("moment", ["before", "after"])
def test_a_killed_client_leaves_no_draft_no_old_journal_and_no_local_change(tmp_path, moment: str, text: str) -> None:
    deliver(tmp_path, [file("out/db", "first"), file("out/db-wal", "journal")])
    assert subprocess.call([sys.executable, "-c", KILLED_CLIENT, tmp_path, moment]) == -signal.SIGKILL
    files = deliver(tmp_path, [file("out/db", text)])
    assert not files.notes.changed
    assert read_tree(tmp_path) == {"out/db": text, files.notes.stale_journals[0]: "journal"}


def test_the_record_of_0_6_still_counts(tmp_path) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "a").write_text("old")
    write_record(f"files {tmp_path}", {"out/a": hashlib.sha256(b"old").hexdigest(), "out/deleted": "0"})
    assert deliver(tmp_path, [file("out/a", "new")]).notes.replaced == ["out/a"]
    assert list(read_deliveries(tmp_path)) == ["out/a"]


def test_successive_deliveries_share_the_search_for_deleted_files(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("coterie.features.exec.local.delivery_log.CHECKED_NAMES_MIN", 1)
    deliver(tmp_path, [file(f"out/{name}", "text") for name in "bcdefg"])
    for name in "bcdefg":
        (tmp_path / "out" / name).unlink()
    deliver(tmp_path, [file("out/a", "text")])
    assert list(read_deliveries(tmp_path)) == ["out/a", "out/d", "out/e", "out/f", "out/g"]
    deliver(tmp_path, [file("out/h", "text"), file("out/i", "text")])
    assert list(read_deliveries(tmp_path)) == ["out/a", "out/h", "out/i"]
    (tmp_path / "out" / "a").unlink()
    for _ in range(2):
        deliver(tmp_path, [file("out/h", "text")])
    assert list(read_deliveries(tmp_path)) == ["out/h", "out/i"]


def test_a_damaged_record_only_requires_force(tmp_path) -> None:
    deliver(tmp_path, [file("out/a", "first")])
    record = locate_record(f"files {tmp_path}")
    [database] = record.parent.glob(f"{record.stem}.*")
    database.write_bytes(b"damaged" * 1000)
    assert deliver(tmp_path, [file("out/a", "second")]).notes.changed == ["out/a"]


def test_only_the_first_names_are_kept_in_memory(tmp_path) -> None:
    files = deliver(tmp_path, [file(f"other/{number}", "") for number in range(NOTES_KEPT_MAX + 5)])
    assert len(files.notes.unnamed) == NOTES_KEPT_MAX
    assert files.notes.unnamed.total == NOTES_KEPT_MAX + 5


def test_a_conflict_about_the_output_directory_writes_nothing_beside_it(tmp_path) -> None:
    files = deliver(tmp_path, [file("out", "1")], [file("out/a", "2")], [file("out", "3")])
    assert len(files.notes.problems) == 2
    assert [path.name for path in tmp_path.glob("out*")] == ["out"]
    assert read_tree(tmp_path) == {"out/a": "2"}


@pytest.mark.parametrize(("log", "is_changed"), [("a transaction", True), ("", False)])
def test_a_change_that_is_only_in_the_write_ahead_log_is_a_local_change(tmp_path, log: str, is_changed: bool) -> None:
    deliver(tmp_path, [file("out/db", "first")])
    (tmp_path / "out" / "db-wal").write_text(log)
    assert bool(deliver(tmp_path, [file("out/db", "second")]).notes.changed) == is_changed
    assert (tmp_path / "out" / "db").read_text() == ("first" if is_changed else "second")


def deliver_in_parts(top: Path) -> list[str | None]:
    """Return the cached CIDs of the two parts afterward."""
    content = LargeContent((Part("first", 3), Part("second", 2)), (chunk for chunk in (b"lar", b"ge")))
    deliver(top, [(file("out/a", "large")[0], content)])
    with (top / "out/a").open("rb") as delivered:
        cids = FileCids(delivered.fileno())
        return [cids.get([range(3)]), cids.get([range(3, 5)])]


def test_the_cids_of_a_large_result_are_cached(tmp_path) -> None:
    assert deliver_in_parts(tmp_path) == ["first", "second"]


def test_a_local_file_that_is_kept_does_not_get_the_cids_of_the_result(tmp_path) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "out/a").write_text("local")
    os.utime(tmp_path / "out/a", ns=(TIME_NS, TIME_NS))
    assert deliver_in_parts(tmp_path) == [None, None]
