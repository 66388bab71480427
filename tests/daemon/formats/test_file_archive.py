"""The zip files in which a command's files travel."""

import io
import os
import stat
import time
from io import BytesIO
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZIP_STORED, ZipFile

import pytest

from coterie.formats.artifact_file import unpack_artifact
from coterie.formats.file_archive import (
    CHUNK_BYTES,
    FileEntry,
    PartWriter,
    UnreadableContent,
    add_entry,
    iter_entries,
    scan_outputs,
)

LATIN_1 = os.fsdecode(b"caf\xe9")


def describe(name: str, size: int) -> FileEntry:
    return FileEntry(name, stat.S_IFREG | 0o640, 1, size)


@pytest.fixture
def out(tmp_path) -> Path:
    (tmp_path / "out").mkdir()
    return tmp_path / "out"


@pytest.mark.parametrize("mtime_ns", [-1_500_000_001, 0, 981_158_400_123_456_789])
@pytest.mark.parametrize("name", [LATIN_1, "a\nb\\c", "é"])
def test_names_times_and_modes_are_exact(tmp_path, out, name: str, mtime_ns: int) -> None:
    (out / name).write_text("text")
    (out / name).chmod(0o6751)
    os.utime(out / name, ns=(0, mtime_ns))
    with ZipFile(tmp_path / "a.zip", "w") as archive:
        add_entry(archive, *scan_outputs(tmp_path, ["out"]).entries, BytesIO(b"text"), ".suffix")
    with ZipFile(tmp_path / "a.zip") as archive:
        [(entry, info)] = iter_entries(archive)
    assert entry == FileEntry(f"out/{name}", stat.S_IFREG | 0o751, (out / name).stat().st_mtime_ns, 4)
    assert info.filename.endswith(".suffix")
    assert unpack_artifact(tmp_path / "a.zip", tmp_path / "download") == 1


def test_a_problem_costs_no_other_file(tmp_path, out) -> None:
    (out / "sub" / "empty").mkdir(parents=True)
    (out / "z").write_text("text")
    (out / "copy").symlink_to("z")
    (out / LATIN_1).symlink_to("sub")
    os.mkfifo(out / "pipe")
    (tmp_path / "file").touch()
    scan = scan_outputs(tmp_path, ["file", "removed", "out"])
    sizes = [(entry.name, entry.size) for entry in scan.entries]
    assert sizes == [("out/copy", 4), ("out/sub", 0), ("out/z", 4), ("out/sub/empty", 0)]
    assert [problem.split()[0] for problem in scan.problems] == ["file", "out/caf%E9", "out/pipe"]


@pytest.mark.parametrize("size", [0, CHUNK_BYTES + 1, 3 * CHUNK_BYTES])
def test_a_file_whose_size_has_changed_is_left_out(size: int) -> None:
    file = io.BytesIO()
    with ZipFile(file, "w") as archive:
        add_entry(archive, describe("before", 1), io.BytesIO(b"x"))
        with pytest.raises(UnreadableContent, match="changed"):
            add_entry(archive, describe("changed", size), io.BytesIO(bytes(2 * CHUNK_BYTES)))
        add_entry(archive, describe("after", 1), io.BytesIO(b"y"))
    with ZipFile(file) as archive:
        assert {entry.name: archive.read(info) for entry, info in iter_entries(archive)} == {
            "before": b"x",
            "after": b"y",
        }


def test_only_what_shrinks_is_deflated() -> None:
    with ZipFile(io.BytesIO(), "w") as archive:
        add_entry(archive, describe("text", 9999), io.BytesIO(bytes(9999)))
        add_entry(archive, describe("noise", 9999), io.BytesIO(os.urandom(9999)))
        assert [info.compress_type for info in archive.infolist()] == [ZIP_DEFLATED, ZIP_STORED]


def test_the_files_of_0_6_have_their_modes_and_the_present_time(out) -> None:
    (out / "a").touch(0o700)
    os.utime(out / "a", (10**9, 10**9))
    started_ns = time.time_ns()
    with ZipFile(io.BytesIO(), "w") as archive:
        archive.writestr("stdout/data", "")
        archive.write(out, "files/out")
        archive.write(out / "a", "files/out/a")
        directory, file = (entry for entry, _ in iter_entries(archive))
    assert directory.name == "out"
    assert directory.is_directory
    assert file.mode == stat.S_IFREG | 0o700
    assert file.mtime_ns >= started_ns


@pytest.mark.parametrize(("size", "sizes"), [(4, [4]), (5, [4, 1]), (12, [4, 4, 4])])
def test_parts_are_full_and_never_empty(tmp_path, size: int, sizes: list[int]) -> None:
    parts: list[Path] = []
    data = os.urandom(size)
    with PartWriter(lambda: tmp_path / str(len(parts)), 4, parts.append) as writer:
        writer.write(data[:1])
        writer.write(data[1:])
    assert [part.stat().st_size for part in parts] == sizes
    assert b"".join(part.read_bytes() for part in parts) == data


def test_an_unfinished_part_is_deleted(tmp_path) -> None:
    parts: list[Path] = []
    with (
        pytest.raises(KeyError),
        PartWriter(lambda: tmp_path / "part", 1000, parts.append) as writer,
        ZipFile(writer, "w"),
    ):
        raise KeyError
    assert not parts
    assert not (tmp_path / "part").exists()
