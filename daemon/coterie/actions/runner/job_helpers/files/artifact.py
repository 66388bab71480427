"""Creates and extracts the zip files of artifacts.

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

from coterie.actions.runner.files.file_patterns import BadFilePattern, FilePatterns
from coterie.actions.runner.job_helpers import log_line, remove_on_failure
from coterie.formats.artifact_file import FORBIDDEN_PATH_CHARS, SINGLE_FILE_COMMENT, unpack_artifact
from coterie_protocols.errors import UserError

_ZIP_TIME_S_MIN = 315_532_800  # the start of 1980
_ZIP_TIME_S_MAX = 4_354_819_198  # the end of 2107
_FILE_MODE: Final = 0o100644
"""Permissions are not preserved, as on GitHub. Workflows that need them upload a tar file."""
_CHUNK_BYTES: Final = 1024 * 1024


def pack(patterns: str, out: str, hidden: bool, level: int, single: bool) -> dict[str, int | str]:
    """Write the matching files to the zip file `out`, and return the number of `files` and the `digest` of `out`.

    Empty directories are omitted. With `single`, only one file may match; the response has its `name` and `digest`, and
    a download yields the file itself. Raise UserError on failure.
    """
    try:
        search = FilePatterns(patterns, os.getcwd(), os.environ["HOME"])
    except BadFilePattern as error:
        raise UserError(str(error)) from None
    files = [match.path for match in search.find(hidden=hidden) if not match.is_directory and _is_finite(match.path)]
    if not files:
        return {"files": 0}
    if single and len(files) > 1:
        raise UserError(
            f"When 'archive' is set to false, only a single file can be uploaded. Found {len(files)} files to upload."
        )
    log_line(f"With the provided path, there will be {len(files)} file{'s' * (len(files) > 1)} uploaded")
    root = _find_root(search.search_paths, files)
    method = zipfile.ZIP_DEFLATED if level and not single else zipfile.ZIP_STORED
    with remove_on_failure(out), zipfile.ZipFile(out, "x", method, compresslevel=level) as archive:
        if single:
            archive.comment = SINGLE_FILE_COMMENT
        for file in files:
            _add_file(archive, file, _get_member_name(root, file))
    with open(files[0] if single else out, "rb") as source:
        digest = file_digest(source, "sha256").hexdigest()
    return {"files": len(files), "name": os.path.basename(files[0]) if single else "", "digest": digest}


def _is_finite(path: str) -> bool:
    """Return False for pipes and devices, which could be read forever. A broken symlink fails when it is read."""
    return os.path.isfile(path) or not os.path.exists(path)


def _find_root(search_paths: Sequence[str], files: Sequence[str]) -> str:
    """Return the prefix to strip from the file paths: the least common ancestor of the search paths."""
    if len(search_paths) > 1:
        root = os.path.commonpath(search_paths)
        log_line(f"The least common ancestor is {root}. This will be the root directory of the artifact")
        return root
    return os.path.dirname(files[0]) if files == [search_paths[0]] else search_paths[0]


def _get_member_name(root: str, file: str) -> str:
    name = os.path.relpath(file, root)
    for character in FORBIDDEN_PATH_CHARS:
        if character in name:
            raise UserError(
                f"The path for one of the files in artifact is not valid: {name!r}. It contains {character!r}; "
                f"the following characters are not allowed: {' '.join(map(ascii, FORBIDDEN_PATH_CHARS))}"
            )
    return name


def _add_file(archive: zipfile.ZipFile, file: str, name: str) -> None:
    with Path(file).open("rb") as source:
        status = os.fstat(source.fileno())
        modified_at = time.gmtime(min(max(status.st_mtime, _ZIP_TIME_S_MIN), _ZIP_TIME_S_MAX))[:6]
        info = zipfile.ZipInfo(name, modified_at)
        info.external_attr = _FILE_MODE << 16
        info.compress_type = archive.compression
        info.file_size = status.st_size
        with archive.open(info, "w") as out:
            shutil.copyfileobj(source, out, _CHUNK_BYTES)


def unpack(archive: str, directory: str, name: str, unpack: bool) -> dict[str, int]:
    """Extract `archive` into `directory`, overwriting existing files, and return the number of `files`.

    Without `unpack`, the archive itself is saved as `name`.zip. Raise UserError if a path escapes the directory.
    """
    dest = Path(directory).absolute()
    dest.mkdir(parents=True, exist_ok=True)
    if not unpack and not _is_single_file(archive):
        shutil.move(archive, dest / f"{name}.zip")
        return {"files": 1}
    try:  # any symlinks in the directory were created by the job itself
        return {"files": unpack_artifact(Path(archive), dest, follow_links=True)}
    finally:
        os.unlink(archive)


def _is_single_file(archive: str) -> bool:
    with zipfile.ZipFile(archive) as zip_file:
        return zip_file.comment == SINGLE_FILE_COMMENT
