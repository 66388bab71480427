"""Reads the standard output of a running command from its job's files, which the job can replace with anything."""

import os
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

from coterie.features.exec.invocation import TRIES_DIR
from coterie.formats.saved_output import DIRECTORY, PIPE, select_segments
from coterie.sandbox.untrusted_files import open_guarded
from coterie.sandbox.workspace import Workspace
from coterie.system.directories import open_directory

PIECE_BYTES_MAX: Final = 256 * 1024
NAMES_MAX: Final = 100_000
"""More segments than a state has room for."""
_TRY_DIGITS_MAX: Final = 9


@dataclass(frozen=True, slots=True)
class Piece:
    try_number: int = 0
    """The try that the data belongs to. It is 0 with state, where each try continues the output."""
    data: bytes = b""


def read_piece(workspace: Workspace, offset: int) -> Piece:
    """Return what follows `offset` in the output of the current try. This blocks."""
    root = workspace.root.resolve()
    temporary = root / workspace.temp.relative_to(workspace.root)
    saved = _list_names(root, temporary / DIRECTORY)
    if PIPE in saved:  # it is created after the restore, during which segments can be missing
        return Piece(0, _read_at(temporary / DIRECTORY, select_segments(saved), offset))
    tries = [int(name) for name in _list_names(root, temporary / TRIES_DIR) if _is_try(name)]
    if not tries:
        return Piece()
    return Piece(max(tries), _read_at(temporary / TRIES_DIR, [str(max(tries))], offset))


def _is_try(name: str) -> bool:
    return name.isdecimal() and len(name) <= _TRY_DIGITS_MAX


def _list_names(root: Path, directory: Path) -> list[str]:
    try:
        with open_directory(root, directory.relative_to(root).parts) as descriptor, os.scandir(descriptor) as entries:
            return [entry.name for entry in islice(entries, NAMES_MAX)]
    except OSError:  # the command has not started, or has replaced the directory
        return []


def _read_at(directory: Path, names: list[str], offset: int) -> bytes:
    """Read from the concatenation of files. Only the last grows, so the sizes of the others are final."""
    for name in names:
        file = open_guarded(directory / name, directory)
        if file is None:
            break
        with file:
            size = os.fstat(file.fileno()).st_size
            if offset < size:
                return os.pread(file.fileno(), PIECE_BYTES_MAX, offset)
        offset -= size
    return b""
