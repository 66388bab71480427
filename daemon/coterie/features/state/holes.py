"""Finds the holes of sparse files, and stores them as blocks.

A hole is an ordinary tree of zeros, so a reader that knows nothing about holes restores the same content. It is built
from a few fixed branches, which other readers recognize by their digests, and skip.
"""

import errno
import os
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from coterie.features.state.blocks import DATA_BYTES_MAX, Block, compute_digest

_ZEROS: Final = Block(bytes(DATA_BYTES_MAX))
_LINKS: Final = 16
_LEVELS: Final = 9
_SECTOR_BYTES: Final = 512
"""The unit of `st_blocks`."""


class _Hole(NamedTuple):
    size: int
    block: Block
    digest: bytes


def _build_holes() -> Iterator[_Hole]:
    """The smallest is a branch with a single link, which distinguishes it from zeros that a program has written."""
    block = Block(links=(compute_digest(_ZEROS.encode()),))
    for level in range(_LEVELS):
        digest = compute_digest(block.encode())
        yield _Hole(DATA_BYTES_MAX * _LINKS**level, block, digest)
        block = Block(links=(digest,) * _LINKS)


_HOLES: Final = tuple(_build_holes())
HOLE_SIZES: Final = {hole.block: hole.size for hole in _HOLES}


def store_hole(put: Callable[[Block], bytes], size: int) -> list[bytes]:
    """Return the links that stand for a hole, whose size must be a multiple of DATA_BYTES_MAX."""
    fitting = [hole for hole in _HOLES if hole.size <= size]
    if fitting:
        put(_ZEROS)
    for hole in fitting:
        put(hole.block)
    links: list[bytes] = []
    for hole in reversed(fitting):
        count, size = divmod(size, hole.size)
        links += [hole.digest] * count
    return links


def may_have_holes(status: os.stat_result) -> bool:
    return status.st_blocks * _SECTOR_BYTES + DATA_BYTES_MAX <= status.st_size


def iter_extents(file: int, size: int) -> Iterator[range]:
    """Yield the byte ranges between a file's holes, widened to whole blocks. The last ends at `size`, even if empty."""
    end = 0
    while end < size:
        data = _seek(file, end, os.SEEK_DATA, size)
        hole = _seek(file, data, os.SEEK_HOLE, size)
        end = min(hole + -hole % DATA_BYTES_MAX, size)
        yield range(data - data % DATA_BYTES_MAX, end)


def _seek(file: int, offset: int, whence: int, size: int) -> int:
    try:
        return min(os.lseek(file, offset, whence), size)
    except OSError as error:
        if error.errno != errno.ENXIO:  # nothing of that kind follows
            raise
        return size
