"""Resolves the paths that a job or a repository controls.

Neither the kernel nor `Path.resolve` is safe for that. The kernel follows /proc/PID/root into the mounts of a job,
where a lookup can block forever. `Path.resolve` needs quadratic time, and takes a link that it cannot read for a file.
"""

import os
import stat
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

PARTS_MAX: Final = 256
"""The limit on the parts of a path, including those of the links that it passes through."""
_PATH_MAX: Final = 4096


@contextmanager
def locate(path: Path) -> Generator[tuple[Path | None, int | None]]:
    """Yield the result of `resolve_links`, and an O_PATH descriptor if there is a file."""
    descriptors: list[int] = []
    try:
        try:
            resolved, exists = _walk(path, descriptors)
        except (OSError, ValueError):  # ValueError: a NUL in the path
            resolved, exists = None, False
        yield resolved, descriptors[-1] if exists else None
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


def _walk(path: Path, descriptors: list[int]) -> tuple[Path | None, bool]:
    """Open one part at a time, and leave the last that exists in `descriptors`."""
    flags = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
    pending = [*reversed(path.absolute().parts)]
    resolved, count = "/", len(pending)
    descriptors.append(os.open("/", flags))
    while pending and count <= PARTS_MAX:
        try:
            descriptors.append(os.open(pending[-1], flags, dir_fd=descriptors[0]))
        except (FileNotFoundError, NotADirectoryError):
            break
        name = pending.pop()
        if stat.S_ISLNK(os.fstat(descriptors[-1]).st_mode):
            parts = Path(os.readlink("", dir_fd=descriptors[-1])).parts
            pending += reversed(parts)
            count += len(parts)
            os.close(descriptors.pop())
        else:
            resolved = "/" if name.startswith("/") else os.path.normpath(os.path.join(resolved, name))
            os.close(descriptors.pop(0))
    if count > PARTS_MAX or ".." in pending:
        return None, False
    result = Path(resolved, *reversed(pending))
    return (result, not pending) if len(os.fsencode(result)) < _PATH_MAX else (None, False)


def resolve_links(path: Path) -> Path | None:
    """Return where a path leads, or None if it cannot be followed. Its last parts need not exist."""
    if not hasattr(os, "O_PATH"):  # a client on macOS, where no job runs
        return None if "\0" in str(path) else Path(os.path.realpath(path))
    with locate(path) as (resolved, _):
        return resolved


def is_inside(path: Path, directory: Path) -> bool:
    """Return whether a path leads into `directory`, which must be free of symbolic links."""
    return (resolved := resolve_links(path)) is not None and resolved.is_relative_to(directory)


def find_regular_file(path: Path) -> Path | None:
    """Return where a path leads, if that is a regular file."""
    with locate(path) as (resolved, descriptor):
        return resolved if descriptor is not None and stat.S_ISREG(os.fstat(descriptor).st_mode) else None


def path_exists(path: Path) -> bool:
    with locate(path) as (_, descriptor):
        return descriptor is not None
