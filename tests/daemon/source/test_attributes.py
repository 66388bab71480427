"""A job's tree has the times, modes and empty directories of the submitter's."""

import os
import stat
from pathlib import Path

import pytest

from coterie.source.attributes import ATTRIBUTES_FILE, Attributes, restore_attributes, write_attributes
from coterie.source.directories import pack_attributes
from coterie.source.extraction import unpack_source
from coterie.source.selection import Selection
from coterie_protocols.errors import UserError
from support.git_repository import WorkTree

DAY_NS = 86400 * 10**9


@pytest.fixture
def clone(tmp_path, monkeypatch) -> WorkTree:
    tree = WorkTree.create(tmp_path / "clone")
    tree.commit({".gitignore": "ignored/\n*.log\n", "src/a": "", "src/tool": "", "private/key": "", "fixed": ""})
    monkeypatch.chdir(tree.directory)
    return tree


def send(included=(), excluded=()) -> Path:
    selection = Selection(Path.cwd(), excluded, included=included)
    added = selection.match_included()
    selection.pack(Path("../source.tar"), selection.select(selection.sources, added), added)
    pack_attributes(selection, Path("../attributes.zip"))
    unpack_source(Path("../source.tar"), Path("../job"))
    restore_attributes(Path("../job"), "../attributes.zip")
    return Path("../job")


def describe(top: Path) -> dict[str, tuple[int, int]]:
    paths = (path for path in top.rglob("*") if ".git" not in path.parts)
    return {str(path.relative_to(top)): (path.lstat().st_mode, path.lstat().st_mtime_ns) for path in paths}


def test_times_and_modes_arrive_without_changing_the_tar_file(clone) -> None:
    os.makedirs("empty/deep")
    os.symlink("src/a", "link")
    for name, mode in {"src/tool": 0o755, "private/key": 0o600, "private": 0o700, "fixed": 0o444}.items():
        os.chmod(name, mode)
    send()
    content = Path("../source.tar").read_bytes()
    for number, name in enumerate(describe(Path())):
        os.utime(name, ns=(0, number * DAY_NS + 1), follow_symlinks=False)
    assert describe(send()) == describe(Path())
    assert Path("../source.tar").read_bytes() == content


def test_an_unchanged_tree_has_the_same_attributes_later(tmp_path) -> None:
    entries = {"a": Attributes(stat.S_IFREG | 0o644, DAY_NS), "future": Attributes(stat.S_IFREG | 0o644, 9 * DAY_NS)}
    write_attributes(tmp_path / "first", entries, now_ns=2 * DAY_NS)
    write_attributes(tmp_path / "second", dict(reversed(entries.items())), now_ns=3 * DAY_NS)
    assert (tmp_path / "first").read_bytes() == (tmp_path / "second").read_bytes()


def test_only_wanted_directories_that_are_empty_here_travel(clone) -> None:
    WorkTree.create(clone.directory / "nested").commit({".gitignore": "own/\n"})
    clone.write({"logs/a.log": ""})
    wanted = {"src/new", "own", "nested/new", "src/ignored"}
    for name in (*wanted, "ignored/deep", "excluded", "nested/own"):
        os.makedirs(name)
    job = send(["src/ignored"], ["excluded"])
    assert {name for name in describe(job) if (job / name).is_dir()} == {*wanted, "src", "private", "nested"}


def test_a_slow_clock_keeps_the_order_and_makes_new_files_the_newest(tmp_path) -> None:
    now_ns = tmp_path.stat().st_mtime_ns
    times = {"old": 5, "source": now_ns + DAY_NS, "target": now_ns + DAY_NS + 1, "future": now_ns + 3 * DAY_NS}
    for name in times:
        (tmp_path / name).touch()
    entries = {name: Attributes(stat.S_IFREG | 0o644, time_ns) for name, time_ns in times.items()}
    write_attributes(tmp_path / ATTRIBUTES_FILE, entries, now_ns + 2 * DAY_NS)
    restore_attributes(tmp_path, "")
    (tmp_path / "new").touch()
    restored = {name: time_ns for name, (_, time_ns) in describe(tmp_path).items()}
    assert sorted(restored, key=restored.get) == ["old", "source", "target", "new", "future"]
    assert len(set(restored.values())) == len(restored)


def test_nothing_is_created_outside_the_tree(tmp_path) -> None:
    (tmp_path / "job").mkdir()
    write_attributes(tmp_path / "job" / ATTRIBUTES_FILE, {"../made": Attributes(stat.S_IFDIR, 0)}, 0)
    with pytest.raises(UserError, match="outside"):
        restore_attributes(tmp_path / "job", "")
    assert not (tmp_path / "made").exists()
