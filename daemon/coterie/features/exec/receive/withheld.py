"""Decrypts a result that was withheld because it contains a secret. See `formats/result_guard.py`."""

import stat
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, TYPE_CHECKING
from zipfile import ZipFile

from coterie.client.calls.client import Client
from coterie.features.exec.changes.change import read_change_untrusted
from coterie.features.exec.invocation import CHANGE_FILE
from coterie.features.exec.receive.changes.patches import write_patch
from coterie.formats.file_archive import FILES_DIR, LEFT_DIR, LEFT_PREFIX, FileEntry, iter_entries
from coterie.formats.result_guard import ADDED_MEMBER, STDOUT_MEMBER
from coterie.formats.sealed_files import open_file_untrusted

if TYPE_CHECKING:
    from coterie.features.exec.documents import ResultKeyDocument


def iter_withheld_files(client: Client, sealed: IO[bytes], scratch: Path) -> Iterator[tuple[FileEntry, IO[bytes]]]:
    """Yield `stdout`, `added` and `change.patch` unless they are empty, and the files below `files` and `left`.

    Raise UserError, BadMessage or OSError, or as a damaged zip does.
    """

    def open_key(line: str) -> str:
        opened: ResultKeyDocument = client.post("/v1/exec/result-key", {"sealed": line})
        return opened["key"]

    with TemporaryFile(dir=scratch) as plain:
        open_file_untrusted(sealed, plain, open_key)
        with ZipFile(plain) as archive:
            for info in map(archive.getinfo, (STDOUT_MEMBER, ADDED_MEMBER)):
                if info.file_size:
                    with archive.open(info) as content:
                        yield _describe(info.filename, info.file_size), content
            for entry, info in iter_entries(archive):
                with archive.open(info) as content:
                    if entry.name == CHANGE_FILE:
                        yield from _convert_to_patch(content, scratch)
                        continue
                    top = LEFT_DIR if entry.name.startswith(LEFT_PREFIX) else FILES_DIR
                    yield replace(entry, name=f"{top}/{entry.name.removeprefix(LEFT_PREFIX)}"), content


def _convert_to_patch(change: IO[bytes], scratch: Path) -> Iterator[tuple[FileEntry, IO[bytes]]]:
    with ZipFile(change) as archive, TemporaryFile(dir=scratch) as patch:
        write_patch(patch, archive, read_change_untrusted(archive))
        size = patch.tell()
        patch.seek(0)
        yield _describe("change.patch", size), patch


def _describe(name: str, size: int) -> FileEntry:
    return FileEntry(name, stat.S_IFREG | 0o600, time.time_ns(), size)
