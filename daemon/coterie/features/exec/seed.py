"""Carries the local directory from which an unnamed state starts, in the same form as the upload of a named one."""

from functools import partial
from pathlib import Path
from typing import Final
from zipfile import ZipFile

from coterie.features.state.named.directories import decode_directory, encode_directory
from coterie.source.walker import IsSkipped

_MEMBER: Final = "tree.v1"
_READ_BYTES: Final = 1024**2


def pack_seed(directory: Path, archive: Path, is_skipped: IsSkipped = lambda _: False) -> None:
    """Write a zip file. Raise UserError, before reading any file if the directory is too large for a state."""
    with (
        encode_directory(directory, is_skipped) as tree,
        ZipFile(archive, "w") as zip_file,
        zip_file.open(_MEMBER, "w", force_zip64=True) as member,
    ):
        member.writelines(tree.chunks)


def unpack_seed(archive: Path, directory: Path) -> None:
    """Create the directory, or replace an empty one, atomically: a save never has a part of the seed."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    with ZipFile(archive) as zip_file, zip_file.open(_MEMBER) as member:
        decode_directory(iter(partial(member.read, _READ_BYTES), b""), directory)
