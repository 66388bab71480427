"""Copies between open files, inside the kernel where it can."""

import errno
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from coterie_protocols.errors import BadMessage

_STEP_BYTES: Final = 64 * 1024**2
_HOLE_BYTES: Final = 64 * 1024
_ZEROS: Final = bytes(_HOLE_BYTES)
_SECTOR_BYTES: Final = 512
"""The unit of `st_blocks`."""
_COPY_FILE_RANGE: Final[Callable[..., int] | None] = getattr(os, "copy_file_range", None)
"""The Pythons of conda and uv can lack it."""
_CANNOT_COPY_RANGE: Final = (errno.EXDEV, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP)
"""`copy_file_range` works only within one file system, and not in all."""


def has_holes(status: os.stat_result) -> bool:
    return status.st_blocks * _SECTOR_BYTES + _HOLE_BYTES <= status.st_size


async def copy_into(source: Path, size: int, target: int, offset: int, *, is_sparse: bool) -> None:
    """Copy a file of `size` bytes to `offset` in `target`, which must have its final size, and only holes there.

    This is a reflink where the file system has those. If the target `is_sparse`, blocks of zeros are skipped instead.
    It needs Linux. Raise OSError, or BadMessage if the file has another size.
    """
    import trio  # lazy: commands import this module

    await trio.to_thread.run_sync(_copy, source, size, target, offset, is_sparse, trio.from_thread.check_cancelled)


def _copy(source: Path, size: int, target: int, offset: int, is_sparse: bool, checkpoint: Callable[[], None]) -> None:
    copy = _copy_unless_zero if is_sparse else _copy_range
    with source.open("rb", buffering=0) as file:
        if os.fstat(file.fileno()).st_size != size:
            raise BadMessage("a part of an input file has the wrong size")
        start = 0
        while count := copy(file.fileno(), target, start, offset + start):
            start += count
            checkpoint()


def _copy_range(source: int, target: int, start: int, target_start: int) -> int:
    if _COPY_FILE_RANGE is not None:
        try:
            return _COPY_FILE_RANGE(source, target, _STEP_BYTES, start, target_start)
        except OSError as error:
            if error.errno not in _CANNOT_COPY_RANGE:
                raise
    os.lseek(target, target_start, os.SEEK_SET)
    return os.sendfile(target, source, start, _STEP_BYTES)


def _copy_unless_zero(source: int, target: int, start: int, target_start: int) -> int:
    block = os.pread(source, _HOLE_BYTES, start)
    return len(block) if _ZEROS.startswith(block) else os.pwrite(target, block, target_start)
