"""Packs what the patterns of an artifact stand for into a zip file, and unpacks it again.

Source: actions/upload-artifact, src/shared/search.ts; actions/toolkit, packages/artifact/src/internal/upload.
"""

import os
import shutil
import time
import zipfile
from collections.abc import Sequence
from hashlib import file_digest
from pathlib import Path
from typing import Final

from coterie.formats.artifact_file import AS_IS, FORBIDDEN, unpack_artifact
from coterie.runner.files.file_patterns import BadFilePattern, FilePatterns
from coterie.runner.inside import say, whole_file
from coterie_protocols.errors import UserError

_FILE_MODE: Final = 0o100644
"""GitHub keeps no permissions either: whoever needs them packs a tar file first."""
_CHUNK_BYTES: Final = 1024 * 1024


def pack(patterns: str, out: str, hidden: bool, level: int, single: bool) -> dict[str, int | str]:
    """Packs into `out`, and tells how many `files` there are. Folders come in only with their files. Raises UserError.

    The `digest` is that of `out`. With `single`, only one file may match; its `name` and `digest` are told, and who
    unpacks it gets it as it is.
    """
    try:
        search = FilePatterns(patterns, os.getcwd(), os.environ["HOME"])
    except BadFilePattern as error:
        raise UserError(str(error)) from None
    files = [found.path for found in search.find(hidden=hidden) if not found.is_folder and _ends(found.path)]
    if not files:
        return {"files": 0}
    if single and len(files) > 1:
        raise UserError(
            f"When 'archive' is set to false, only a single file can be uploaded. Found {len(files)} files to upload."
        )
    say(f"With the provided path, there will be {len(files)} file{'s' * (len(files) > 1)} uploaded")
    root = _root(search.search_paths, files)
    way = zipfile.ZIP_DEFLATED if level and not single else zipfile.ZIP_STORED
    with whole_file(out), zipfile.ZipFile(out, "x", way, compresslevel=level) as archive:
        if single:
            archive.comment = AS_IS
        for file in files:
            _add(archive, file, _name_in(root, file))
    with open(files[0] if single else out, "rb") as source:
        digest = file_digest(source, "sha256").hexdigest()
    return {"files": len(files), "name": os.path.basename(files[0]) if single else "", "digest": digest}


def _ends(path: str) -> bool:
    """Does it end? Pipes and devices would be read for ever. A broken link is told when it is read."""
    return os.path.isfile(path) or not os.path.exists(path)


def _root(search_paths: Sequence[str], files: Sequence[str]) -> str:
    """The part that is cut off the paths: the least common ancestor of the searched ones."""
    if len(search_paths) > 1:
        root = os.path.commonpath(search_paths)
        say(f"The least common ancestor is {root}. This will be the root directory of the artifact")
        return root
    return os.path.dirname(files[0]) if files == [search_paths[0]] else search_paths[0]


def _name_in(root: str, file: str) -> str:
    name = os.path.relpath(file, root)
    for character in FORBIDDEN:
        if character in name:
            raise UserError(
                f"The path for one of the files in artifact is not valid: {name!r}. It contains {character!r}; "
                f"not allowed are {' '.join(map(ascii, FORBIDDEN))}"
            )
    return name


def _add(archive: zipfile.ZipFile, file: str, name: str) -> None:
    with Path(file).open("rb") as source:
        status = os.fstat(source.fileno())
        written = max(time.gmtime(status.st_mtime)[:6], (1980, 1, 1, 0, 0, 0))  # the first moment of a zip file
        info = zipfile.ZipInfo(name, written)
        info.external_attr = _FILE_MODE << 16
        info.compress_type = archive.compression
        info.file_size = status.st_size
        with archive.open(info, "w") as out:
            shutil.copyfileobj(source, out, _CHUNK_BYTES)


def unpack(archive: str, folder: str, name: str, unpack: bool) -> dict[str, int]:
    """Puts the files of `archive` into `folder`, over those that are there, and tells how many `files` they are.

    Without `unpack` the archive itself becomes the file `name`.zip. Raises UserError for a path that leaves the folder.
    """
    dest = Path(folder).absolute()
    dest.mkdir(parents=True, exist_ok=True)
    if not unpack and not _is_as_it_was(archive):
        shutil.move(archive, dest / f"{name}.zip")
        return {"files": 1}
    try:  # the links in the folder were made by the job itself
        return {"files": unpack_artifact(Path(archive), dest, follow_links=True)}
    finally:
        os.unlink(archive)


def _is_as_it_was(archive: str) -> bool:
    with zipfile.ZipFile(archive) as opened:
        return opened.comment == AS_IS
