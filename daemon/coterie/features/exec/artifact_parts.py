"""Stores a zip file of any size in artifacts, each of which must fit in a blob. See SPEC.md section 7.13.

A file that fits is the artifact NAME. A larger one is cut into NAME.part-1, NAME.part-2 and so on, and NAME is then a
zip file that only counts them. That comes last, so whoever finds it also finds the parts.
"""

import json
import shutil
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final
from zipfile import ZipFile

from coterie.formats.file_archive import CHUNK_BYTES, PartWriter
from coterie.formats.humanize import format_binary_size
from coterie_protocols.errors import UserError

PARTS_MAX: Final = 99
"""With the index, these are all the artifacts that a job may have."""
_INDEX_MEMBER: Final = "parts.json"
_INDEX_VERSION: Final = 1
_INDEX_BYTES_MAX: Final = 4096


def _name_part(artifact: str, number: int) -> str:
    return f"{artifact}.part-{number}"


def require_room(subject: str, size: int, part_bytes: int) -> None:
    if size > PARTS_MAX * part_bytes:
        limit = format_binary_size(PARTS_MAX * part_bytes)
        raise UserError(
            f"{subject} exceeds {limit}, which is {PARTS_MAX} times blob_bytes_max",
            "use a volume, or increase blob_bytes_max on every machine",
        )


@contextmanager
def create_in_parts(
    artifact: str, subject: str, part_bytes: int, create: Callable[[], Path], store: Callable[[str, Path], None]
) -> Generator[ZipFile]:
    """Call `store` with the name and the file of each artifact. Raise UserError, naming `subject`, above the limit."""
    count = 0

    def store_part(path: Path) -> None:
        nonlocal count
        count += 1
        if not writer.is_complete:
            require_room(subject, count * part_bytes + 1, part_bytes)
        is_whole = writer.is_complete and count == 1
        store(artifact if is_whole else _name_part(artifact, count), path)

    with PartWriter(create, part_bytes, store_part) as writer, ZipFile(writer, "w") as archive:
        yield archive
    if count > 1:
        path = create()
        with ZipFile(path, "w") as index:
            index.writestr(_INDEX_MEMBER, json.dumps({"version": _INDEX_VERSION, "parts": count}))
        store(artifact, path)


def fetch_whole(artifact: str, fetch: Callable[[str], Path]) -> Path:
    """Return the zip file, which the caller deletes. `fetch` returns a copy of an artifact that may be changed.

    Raise UserError or OSError, and BadZipFile, KeyError, TypeError or ValueError if the index is damaged.
    """
    path = fetch(artifact)
    with ZipFile(path) as archive:
        if archive.namelist() != [_INDEX_MEMBER]:
            return path
        with archive.open(_INDEX_MEMBER) as member:
            index = json.loads(member.read(_INDEX_BYTES_MAX))
    if index["version"] != _INDEX_VERSION:
        raise UserError(f"{artifact} was written by a newer release of Coterie", "upgrade this machine")
    with path.open("wb") as whole:
        for number in range(1, index["parts"] + 1):
            part = fetch(_name_part(artifact, number))
            with part.open("rb") as file:
                shutil.copyfileobj(file, whole, CHUNK_BYTES)
            part.unlink()
    return path
