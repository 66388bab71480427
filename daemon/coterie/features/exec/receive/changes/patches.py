"""Writes a change in the format of `git diff --binary`, which `git apply` also reads outside a repository."""

import base64
import difflib
import io
import os
import re
import shutil
import string
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final
from zipfile import ZipFile

from coterie.features.exec.changes.change import (
    Change,
    Entry,
    Version,
    name_new_member,
    name_old_member,
    read_text_content,
)
from coterie.formats.file_archive import CHUNK_BYTES

_NO_BLOB: Final = "0" * 40
_BINARY_LINE_BYTES: Final = 52
_LENGTH_LETTERS: Final = string.ascii_uppercase + string.ascii_lowercase


def write_patch(file: IO[bytes], archive: ZipFile, change: Change) -> None:
    """Raise OSError, or as a damaged zip does."""
    for number, entry in enumerate(change.entries):
        parts = [entry]
        if entry.old and entry.new and entry.old.is_link != entry.new.is_link:
            parts = [entry._replace(new=None), entry._replace(old=None)]
        for part in parts:
            file.writelines(_format_entry(archive, number, part))


def write_binary_files(directory: Path, archive: ZipFile, change: Change) -> None:
    """Their patches apply whole or not at all, and never to a file of Git LFS. No link is written, or followed."""
    for number, entry in enumerate(change.entries):
        if entry.new is not None and not entry.new.is_link and _read_text(archive, name_new_member(number)) is None:
            (directory / entry.name).parent.mkdir(parents=True, exist_ok=True)
            with archive.open(name_new_member(number)) as content, (directory / entry.name).open("wb") as file:
                shutil.copyfileobj(content, file)


def _format_entry(archive: ZipFile, number: int, entry: Entry) -> Iterator[bytes]:
    name, old, new, _ = entry
    header = _format_modes(old, new)
    ids = [version.id if version else _NO_BLOB for version in (old, new)]
    if not header and ids[0] == ids[1]:
        return
    yield f"diff --git {_quote('a', name)} {_quote('b', name)}\n{header}".encode()
    if ids[0] == ids[1]:
        return
    mode = f" {old.git_mode}" if old and not header else ""
    yield f"index {ids[0]}..{ids[1]}{mode}\n".encode()
    old_text = _read_text(archive, name_old_member(number)) if old else b""
    new_text = _read_text(archive, name_new_member(number)) if new else b""
    if old_text is not None and new_text is not None:
        old_path = _quote("a", name) if old else "/dev/null"
        new_path = _quote("b", name) if new else "/dev/null"
        yield from _format_lines(old_text, new_text, old_path, new_path)
    elif new is None:
        yield from _format_binary(io.BytesIO(), 0)
    else:
        with archive.open(name_new_member(number)) as content:
            yield from _format_binary(content, archive.getinfo(name_new_member(number)).file_size)


def _format_modes(old: Version | None, new: Version | None) -> str:
    if old and new:
        return "" if old.git_mode == new.git_mode else f"old mode {old.git_mode}\nnew mode {new.git_mode}\n"
    if old:
        return f"deleted file mode {old.git_mode}\n"
    return f"new file mode {new.git_mode}\n" if new else ""


def _quote(side: str, name: str) -> str:
    path = os.fsencode(f"{side}/{name}")
    escaped = re.sub(rb"[^!#-\[\]-~]", lambda match: b"\\%03o" % match[0][0], path)
    return path.decode() if escaped == path else f'"{escaped.decode()}"'


def _read_text(archive: ZipFile, member: str) -> bytes | None:
    if member not in archive.NameToInfo:
        return None
    with archive.open(member) as content:
        return read_text_content(content)


def _format_lines(old: bytes, new: bytes, old_path: str, new_path: str) -> Iterator[bytes]:
    """Only a line feed ends a line, so `splitlines` would not do."""
    old_lines = io.BytesIO(old).readlines()
    new_lines = io.BytesIO(new).readlines()
    for line in difflib.diff_bytes(difflib.unified_diff, old_lines, new_lines, old_path.encode(), new_path.encode()):
        yield line if line.endswith(b"\n") else line + b"\n\\ No newline at end of file\n"


def _format_binary(content: IO[bytes], size: int) -> Iterator[bytes]:
    yield b"GIT binary patch\nliteral %d\n" % size
    compressor = zlib.compressobj()
    pending = b""
    is_complete = False
    while not is_complete:
        chunk = content.read(CHUNK_BYTES)
        is_complete = not chunk
        pending += compressor.flush() if is_complete else compressor.compress(chunk)
        end = len(pending) if is_complete else len(pending) - len(pending) % _BINARY_LINE_BYTES
        for start in range(0, end, _BINARY_LINE_BYTES):
            line = pending[start : start + _BINARY_LINE_BYTES]
            yield _LENGTH_LETTERS[len(line) - 1].encode() + base64.b85encode(line, pad=True) + b"\n"
        pending = pending[end:]
    yield b"\n"
