"""The interface of a tree, and how two versions of a file are compared."""

import hashlib
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from coterie.source.walker import IsSkipped

BYTECODE_DIR: Final = "__pycache__"


class Differences(NamedTuple):
    files: list[str]
    """All that may be new, changed or deleted, apart from directories."""
    made_directories: list[str]
    """Only the empty ones."""
    removed_directories: list[str]
    changed_directories: list[str]
    """Those that are new, or have another mode."""


class Tree(Protocol):
    """The files in which the tries of one lane run, one after the other. The methods raise OSError."""

    top: Path

    def compare(self, is_skipped: IsSkipped) -> Differences:
        """Return what may differ from the clean tree, which is the source tree after the set-up."""
        ...

    def read_clean(self, name: str) -> "Content | None": ...

    def reset(self) -> None:
        """Make it clean again."""
        ...


class Content(NamedTuple):
    """What counts about a file. Rewriting it with the same bytes, or touching it, is no change."""

    mode: int
    digest: bytes


def read_content(path: Path | str) -> Content | None:
    """Return None unless it is a regular file or a link."""
    try:
        mode = os.lstat(path).st_mode
        if stat.S_ISLNK(mode):
            return Content(mode, os.fsencode(os.readlink(path)))
        if not stat.S_ISREG(mode):
            return None
        digest = hashlib.sha256()
        with open(path, "rb", buffering=0) as file:
            while chunk := file.read(64 * 1024):
                digest.update(chunk)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except PermissionError:
        return Content(0, b"")
    return Content(mode, digest.digest())


def iter_ancestry(name: str) -> Iterator[str]:
    """Yield `a`, `a/b` and `a/b/c` for `a/b/c`."""
    end = name.find("/")
    while end >= 0:
        yield name[:end]
        end = name.find("/", end + 1)
    yield name


def list_stale_bytecode(names: Iterable[str]) -> set[str]:
    """Bytecode outlives a try, because it halves Python's start. That of a module which is reset must not."""
    return {os.path.join(os.path.dirname(name), BYTECODE_DIR) for name in names if name.endswith(".py")}
