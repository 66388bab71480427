"""Lists everything below a directory."""

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

IsSkipped = Callable[[str], bool]
"""Takes a name relative to the tree. If it is true for a directory, it must be true for everything in it."""


def walk(
    top: Path,
    start: str = "",
    is_skipped: IsSkipped = lambda _: False,
    is_entered: Callable[[str], bool] = lambda _: True,
) -> Iterator[tuple[str, bool]]:
    """Yield the name of everything below `start`, parents first, and whether it is a directory. Follow no link.

    A directory that is not entered is yielded without its content.
    """
    pending = [start]
    while pending:
        directory = pending.pop()
        entries: list[os.DirEntry[str]] = []
        with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
            entries = list(os.scandir(f"{top}/{directory}"))
        for entry in entries:
            name = f"{directory}/{entry.name}" if directory else entry.name
            if not is_skipped(name):
                is_directory = entry.is_dir(follow_symlinks=False)
                yield name, is_directory
                if is_directory and is_entered(name):
                    pending.append(name)
