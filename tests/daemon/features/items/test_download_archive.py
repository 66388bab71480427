"""The zip file that the dashboard offers for a list with output directories."""

import io
import stat
from unittest.mock import Mock
from zipfile import ZipFile

import pytest

from coterie.features.items import download_archive
from coterie.formats.file_archive import FileEntry
from coterie.lists.reading import OutputReader
from coterie.lists.records import Record, Row
from coterie_protocols.errors import UserError


def build_record(position: int, files: dict[str, bytes | None]) -> Record:
    """A content of None is a directory."""
    entries = tuple(
        FileEntry(name, 0o755 | (stat.S_IFDIR if content is None else stat.S_IFREG), 0, len(content or b""))
        for name, content in files.items()
    )
    return Record(Row(position, "", 0, "", 0, 0, files=entries), b"".join(filter(None, files.values())))


def download(*items: dict[str, bytes | None]) -> ZipFile:
    records = [build_record(position, files) for position, files in enumerate(items)]
    return ZipFile(io.BytesIO(b"".join(download_archive.iter_archive(records, OutputReader(Mock()), io.BytesIO()))))


FILE = {"out/x": b"file"}
DIRECTORY = {"out/x": None, "out/x/y": b"inner"}


@pytest.mark.parametrize(
    ("items", "expected"),
    [
        ((FILE, DIRECTORY), {"x": b"file", "x.batch-002/y": b"inner"}),
        ((DIRECTORY, FILE), {"x/y": b"inner", "x.batch-002": b"file"}),
        ((DIRECTORY, DIRECTORY), {"x/y": b"inner", "x/y.batch-002": b"inner"}),
        (
            ({"out/x.batch-002": b"first", **FILE}, FILE),
            {"x.batch-002": b"first", "x": b"file", "x.batch-002.batch-002": b"file"},
        ),
    ],
)
def test_items_that_use_one_name_can_all_be_extracted(tmp_path, items, expected) -> None:
    download(*items).extractall(tmp_path)
    top = tmp_path / "files" / "out"
    assert {str(path.relative_to(top)): path.read_bytes() for path in top.rglob("*") if path.is_file()} == expected


@pytest.mark.parametrize("name", ["out/../../x", "out\\..\\..\\x"])
def test_a_name_cannot_lead_out_of_the_archive(name: str) -> None:
    with pytest.raises(UserError, match="leads out of"):
        download({name: b""})


def test_the_number_of_files_is_limited(monkeypatch) -> None:
    monkeypatch.setattr(download_archive, "FILES_MAX", 2)
    assert len(download(FILE, FILE).namelist()) == 2
    with pytest.raises(UserError, match="can have 2 files"):
        download(FILE, FILE, FILE)
