"""The file of an artifact: its name, its number, and its way back into files.

Shared by the runner, the control socket and the command line. Source: actions/toolkit, packages/artifact/src/internal/
download/download-artifact.ts.
"""

import hashlib
import os
import shutil
import zipfile
import zlib
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from coterie_protocols.clock.ops import Artifact
from coterie_protocols.errors import UserError

AS_IS: Final = b"one file, uploaded as it is"
"""The comment of a zip file that stands for the only file in it, which is stored without compression."""
FORBIDDEN: Final = '":<>|*?\r\n\0'
"""Characters that a path in an artifact may not hold: other systems could not unpack it."""
NAME_CHARS_MAX: Final = 255
_NUMBER_BYTES: Final = 6  # a number in JavaScript is exact up to 2^53
_CHUNK_BYTES: Final = 1024 * 1024
_LOCAL_HEADER_BYTES: Final = 30


def artifact_number(artifact: Artifact) -> int:
    """The `artifact-id` of actions: the same on every peer, and another for every name and content."""
    return int.from_bytes(hashlib.sha256(f"{artifact.name}\0{artifact.blob}".encode()).digest()[:_NUMBER_BYTES])


def single_file(archive: Path) -> tuple[str, int, int] | None:
    """The name, the place and the length of the file for which a zip file stands; None for one that is kept as such.

    Raises BadZipFile, and ValueError for one that says so and has another number of files.
    """
    with archive.open("rb") as opened:
        opened.seek(max(0, os.path.getsize(archive) - len(AS_IS)))
        if opened.read() != AS_IS:
            return None
        with zipfile.ZipFile(opened) as listed:
            [entry] = listed.infolist()
        opened.seek(entry.header_offset)
        header = opened.read(_LOCAL_HEADER_BYTES)
    names = int.from_bytes(header[26:28], "little") + int.from_bytes(header[28:30], "little")
    return entry.filename, entry.header_offset + _LOCAL_HEADER_BYTES + names, entry.file_size


def artifact_digest(archive: Path) -> str:
    """The SHA-256 of what a download gives: of the file for which the zip file stands, or of the zip file itself."""
    _, start, left = single_file(archive) or ("", 0, os.path.getsize(archive))
    digest = hashlib.sha256()
    with archive.open("rb") as content:
        content.seek(start)
        while chunk := content.read(min(_CHUNK_BYTES, left)):
            digest.update(chunk)
            left -= len(chunk)
    return digest.hexdigest()


def check_artifact_name(name: str) -> None:
    """Raises UserError for a name that no folder can have. Events of peers may hold any text, so readers ask too."""
    for character in FORBIDDEN + "\\/":
        if character in name:
            raise UserError(f"The artifact name is not valid: {name[:NAME_CHARS_MAX]!r}. It contains {character!r}")
    if not name or name in (".", "..") or len(name) > NAME_CHARS_MAX:
        raise UserError(f"The artifact name is not valid: {name[:80]!r}. It needs 1 to {NAME_CHARS_MAX} characters")


def artifact_folders(names: Iterable[str], folder: Path) -> dict[str, Path]:
    """A folder below `folder` for each artifact. Raises UserError if one of them would lie elsewhere."""
    folders: dict[str, Path] = {}
    for name in names:
        check_artifact_name(name)
        folders[name] = folder / name
        if folders[name].is_symlink():
            raise UserError(f"{folders[name]} is a link, so the artifact {name!r} is not put there", "remove the link")
    return folders


def unpack_artifact(archive: Path, folder: Path, follow_links: bool = False) -> int:
    """Puts the files of an artifact into `folder`, over those that are there; returns how many they are.

    With `follow_links` they may go where links in the folder lead; an artifact itself brings none. Raises UserError for
    what is no sound zip file, and before anything is written for a path that leaves the folder.
    """
    try:
        with zipfile.ZipFile(archive) as opened:
            files = [entry for entry in opened.infolist() if not entry.is_dir()]
            targets = [_target(entry.filename, folder, follow_links) for entry in files]
            for entry, target in zip(files, targets, strict=True):
                _unpack(opened, entry, target)
    except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError) as error:
        raise UserError(f"the artifact is no sound zip file: {error}") from None
    return len(files)


def _target(filename: str, folder: Path, follow_links: bool) -> Path:
    name = filename.lstrip("/")  # GitHub's own client begins every name with one
    if ".." in name.split("/"):
        raise UserError(f"Malformed extraction path: {name!r} leaves the folder")
    target = folder / name
    if not follow_links and not target.resolve().is_relative_to(folder.resolve()):
        raise UserError(f"Malformed extraction path: {name!r} leaves the folder by a link", "choose an empty folder")
    return target


def _unpack(archive: zipfile.ZipFile, entry: zipfile.ZipInfo, target: Path) -> None:
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        out = target.open("wb")
    except (FileExistsError, NotADirectoryError, IsADirectoryError):
        raise UserError(f"{target} cannot be written: a file stands where a folder must be, or a folder") from None
    with out, archive.open(entry) as source:
        shutil.copyfileobj(source, out, _CHUNK_BYTES)
