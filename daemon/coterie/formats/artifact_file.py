"""Artifact archives: name validation, numeric IDs, digests and extraction.

Shared by the runner, the control socket and the CLI.
Source: actions/toolkit, packages/artifact/src/internal/download/download-artifact.ts.
"""

import hashlib
import io
import os
import shutil
import zipfile
import zlib
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.system.directories import require_distinct_names
from coterie.system.symlinks import is_inside
from coterie_protocols.errors import UserError, show_or_measure

if TYPE_CHECKING:
    from coterie_protocols.clock.ops import Artifact

SINGLE_FILE_COMMENT: Final = b"one file, uploaded as it is"
"""The zip comment that marks an archive as a wrapper around one uncompressed file. The value is stored in archives."""
FORBIDDEN_PATH_CHARS: Final = '":<>|*?\r\n\0'
"""Characters that are not allowed in an artifact path, because some operating systems reject them in file names."""
NAME_CHARS_MAX: Final = 255
_NUMBER_BYTES: Final = 6  # JavaScript integers are exact up to 2^53
_CHUNK_BYTES: Final = 1024 * 1024
_LOCAL_HEADER_BYTES: Final = 30
_WRAPPER_READ_BYTES_MAX: Final = 256 * 1024
"""More than the directory of a zip file with one entry can need."""


class _WrapperFile(io.BufferedReader):
    """A file that claims to wrap one other. A job can forge that, and ZipFile loads a directory of any size."""

    def read(self, size: int | None = -1, /) -> bytes:
        if size is not None and size > _WRAPPER_READ_BYTES_MAX:
            raise zipfile.BadZipFile("the directory is too large for one file")
        return super().read(size)


def compute_artifact_id(artifact: "Artifact") -> int:
    """Return the `artifact-id` that actions see. It depends only on the name and content, so all peers agree on it."""
    return int.from_bytes(hashlib.sha256(f"{artifact.name}\0{artifact.blob}".encode()).digest()[:_NUMBER_BYTES])


def find_single_file(archive: Path) -> tuple[str, int, int] | None:
    """Return the name, offset and size of the file in a single-file wrapper, or None for an ordinary zip archive.

    Raise BadZipFile, or ValueError if the archive is marked as a wrapper but does not contain exactly one file.
    """
    with _WrapperFile(io.FileIO(archive)) as file:
        file.seek(max(0, os.path.getsize(archive) - len(SINGLE_FILE_COMMENT)))
        if file.read() != SINGLE_FILE_COMMENT:
            return None
        with zipfile.ZipFile(file) as zip_file:
            [entry] = zip_file.infolist()
        file.seek(entry.header_offset)
        header = file.read(_LOCAL_HEADER_BYTES)
    name_and_extra_bytes = int.from_bytes(header[26:28], "little") + int.from_bytes(header[28:30], "little")
    return entry.filename, entry.header_offset + _LOCAL_HEADER_BYTES + name_and_extra_bytes, entry.file_size


def compute_artifact_digest(archive: Path) -> str:
    """Return the SHA-256 of the download: the wrapped file for a single-file wrapper, otherwise the zip archive."""
    _, start, remaining = find_single_file(archive) or ("", 0, os.path.getsize(archive))
    digest = hashlib.sha256()
    with archive.open("rb") as content:
        content.seek(start)
        while chunk := content.read(min(_CHUNK_BYTES, remaining)):
            digest.update(chunk)
            remaining -= len(chunk)
    return digest.hexdigest()


def check_artifact_name(name: str) -> None:
    """Raise UserError if `name` is not a valid directory name.

    Code that reads artifacts must also call this, because events from other peers can contain any string.
    """
    shown = show_or_measure(repr(name))
    for character in FORBIDDEN_PATH_CHARS + "\\/":
        if character in name:
            raise UserError(f"The artifact name is not valid: {shown}. It contains {character!r}")
    if not name or name in (".", "..") or len(name) > NAME_CHARS_MAX:
        raise UserError(f"The artifact name is not valid: {shown}. It must have 1 to {NAME_CHARS_MAX} characters")


def plan_artifact_dirs(names: Iterable[str], directory: Path) -> dict[str, Path]:
    """Return a subdirectory of `directory` for each artifact. Raise UserError if a path would escape `directory`."""
    directories: dict[str, Path] = {}
    for name in names:
        check_artifact_name(name)
        directories[name] = directory / name
        if directories[name].is_symlink():
            raise UserError(f"cannot extract artifact {name!r}: {directories[name]} is a symlink", "remove the symlink")
    return directories


def unpack_artifact(archive: Path, directory: Path, follow_links: bool = False) -> int:
    """Extract an artifact into `directory`, overwriting existing files, and return the number of files.

    With `follow_links`, existing symlinks in the directory are followed. The artifact itself never creates symlinks.
    Raise UserError if the archive is invalid or a path escapes the directory. All paths are checked before anything is
    written.
    """
    try:
        with zipfile.ZipFile(archive) as zip_file:
            files = [entry for entry in zip_file.infolist() if not entry.is_dir()]
            targets = [_resolve_target(entry.filename, directory, follow_links) for entry in files]
            require_distinct_names(directory, (entry.filename.lstrip("/") for entry in files))
            for entry, target in zip(files, targets, strict=True):
                _extract_entry(zip_file, entry, target)
    except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError) as error:
        raise UserError(f"the artifact is not a valid zip file: {error}") from None
    return len(files)


def _resolve_target(filename: str, directory: Path, follow_links: bool) -> Path:
    name = filename.lstrip("/")  # GitHub's client starts every name with a slash
    if ".." in name.split("/"):
        raise UserError(f"Malformed extraction path: {name!r} escapes the directory")
    target = directory / name
    if not follow_links and not is_inside(target, directory.resolve()):
        raise UserError(
            f"Malformed extraction path: {name!r} escapes the directory through a symlink", "choose an empty directory"
        )
    return target


def _extract_entry(archive: zipfile.ZipFile, entry: zipfile.ZipInfo, target: Path) -> None:
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        out = target.open("wb")
    except (FileExistsError, NotADirectoryError, IsADirectoryError):
        raise UserError(f"cannot write {target}: it is a directory, or one of its parents is a file") from None
    with out, archive.open(entry) as source:
        shutil.copyfileobj(source, out, _CHUNK_BYTES)
