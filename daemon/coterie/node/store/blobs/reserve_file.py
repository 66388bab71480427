"""A preallocated file that is deleted when the disk is full.

Deleting rows from a SQLite database first needs space for its write-ahead log, and even opening one needs a few blocks.
Without this file, another program that fills the disk would make it impossible to evict compressed blobs.
"""

import os
import shutil
from pathlib import Path
from typing import Final

from coterie.system.disk import DISK_FULL_ERRNOS, translate_disk_errors

FILE_NAME: Final = "reserve"
SIZE_BYTES_MAX: Final = 4 * 1024 * 1024
_DISK_DIVISOR: Final = 32
_HEADROOM_FACTOR: Final = 8


def allocate_reserve(directory: Path) -> None:
    """Create the file if it is missing and the disk has plenty of space. Raise DiskFailed if it cannot be written."""
    path, disk = directory / FILE_NAME, shutil.disk_usage(directory)
    size = min(SIZE_BYTES_MAX, disk.total // _DISK_DIVISOR)
    if not size or disk.free < _HEADROOM_FACTOR * size or (path.exists() and path.stat().st_size >= size):
        return
    with translate_disk_errors(path):
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.posix_fallocate(file, 0, size)
        except OSError as error:
            path.unlink()
            if error.errno not in DISK_FULL_ERRNOS:
                raise
        finally:
            os.close(file)


def release_reserve(directory: Path) -> None:
    """Delete the file, if it exists. Raise DiskFailed on failure."""
    with translate_disk_errors(directory):
        (directory / FILE_NAME).unlink(missing_ok=True)
