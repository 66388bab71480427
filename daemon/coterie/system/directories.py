"""Opens directories without following links, and finds out whether they tell names apart."""

import os
import unicodedata
from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from coterie_protocols.errors import UserError

_DIRECTORY_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


@contextmanager
def open_directory(top: Path, names: Sequence[str], *, creates: bool = False) -> Generator[int]:
    """Yield a descriptor for the directory `top`/`names`. Raise OSError if `top` or one of `names` is a symlink."""
    descriptor = os.open(top, _DIRECTORY_FLAGS)
    try:
        for name in names:
            if creates:
                with suppress(FileExistsError):
                    os.mkdir(name, dir_fd=descriptor)
            parent = descriptor
            descriptor = os.open(name, _DIRECTORY_FLAGS, dir_fd=parent)
            os.close(parent)
        yield descriptor
    finally:
        os.close(descriptor)


def fold_name(name: str) -> str:
    """Return the same text for all names that lead to one file on macOS."""
    return unicodedata.normalize("NFD", name).casefold()


def ignores_case(name: str, parent: int | None = None) -> bool:
    """Return whether a file also exists under its name in upper case. That must be random, and in lower case."""
    directory, base = os.path.split(name)
    return os.access(os.path.join(directory, base.upper()), os.F_OK, dir_fd=parent)


def require_distinct_names(directory: Path, names: Iterable[str]) -> None:
    """Raise UserError if two of the names would be one file in `directory`. Raise OSError if that is not writable."""
    first_names: dict[str, str] = {}
    for name in names:
        first = first_names.setdefault(fold_name(name), name)
        if first == name:
            continue
        directory.mkdir(parents=True, exist_ok=True)
        with NamedTemporaryFile(prefix=".coterie-", dir=directory) as probe:
            if not ignores_case(probe.name):
                return
        raise UserError(
            f"{first} and {name} would be one file, because the file system of {directory} ignores case",
            "use a case-sensitive volume, or give the files other names",
        )
