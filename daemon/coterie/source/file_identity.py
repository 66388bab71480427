"""Recognizes a regular file under any of its names, including those of hard and symbolic links."""

import os
import stat
from typing import NamedTuple


class FileIdentity(NamedTuple):
    device: int
    inode: int


def identify_file(file: str | os.PathLike[str] | int) -> FileIdentity | None:
    """`file` is a path or a descriptor. Return None where `os.path.isfile` returns False."""
    try:
        status = os.stat(file)
    except (OSError, ValueError):
        return None
    return FileIdentity(status.st_dev, status.st_ino) if stat.S_ISREG(status.st_mode) else None
