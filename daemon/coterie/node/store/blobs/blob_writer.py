"""Writes the file of a blob, and hashes its content in the same pass."""

import os
from typing import Final

from coterie.system.disk import write_with_reserve
from coterie_protocols.formats.unixfs import CidHasher

HOLE_BYTES: Final = 64 * 1024
"""The unit in which zeros are detected. Shorter holes would fragment a file for little gain."""
_ZEROS: Final = memoryview(bytes(HOLE_BYTES))


class BlobWriter:
    """Appends to `file`. `hasher` must already have the `size` bytes that the file contains."""

    def __init__(self, file: int, hasher: CidHasher, size: int = 0) -> None:
        self.file = file
        self.hasher = hasher
        self.size = size

    def write(self, data: bytes) -> None:
        """Raise OSError on failure."""
        self.hasher.update(data)
        append_sparse(self.file, data)
        self.size += len(data)


def append_sparse(file: int, data: bytes | bytearray) -> None:
    """Append to a file whose offset is at its end, and leave holes for the zeros. Raise OSError on failure.

    The content decides where the holes are, so a sparse file also stays sparse when it comes from the network.
    """
    view = memoryview(data)
    position = 0
    for start in range(0, len(data), HOLE_BYTES):
        length = min(HOLE_BYTES, len(data) - start)
        if data.startswith(_ZEROS[:length], start):
            if position < start:
                write_with_reserve(file, view[position:start])
            os.lseek(file, length, os.SEEK_CUR)
            position = start + length
    if position < len(data):
        write_with_reserve(file, view[position:])
    else:
        os.ftruncate(file, os.lseek(file, 0, os.SEEK_CUR))
