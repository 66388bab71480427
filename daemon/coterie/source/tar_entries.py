"""Adds files to a tar file with the same bytes as `TarFile.addfile`, which is slower than reading a small file.

Format: POSIX.1-2001, section "ustar Interchange Format".
"""

import tarfile
from typing import BinaryIO, Final

_CHUNK_BYTES: Final = 1024 * 1024
_USTAR_SIZE_BYTES_MAX: Final = 8**11 - 1
_AFTER_CHECKSUM: Final = tarfile.TarInfo().tobuf(tarfile.PAX_FORMAT)[156:]
"""The fields that are the same for all regular files: the type, the magic number and the empty names."""
_CONSTANT_SUM: Final = sum(b" " * 8 + _AFTER_CHECKSUM)
"""The checksum counts its own field as spaces."""


def add_file(tar: tarfile.TarFile, info: tarfile.TarInfo, content: BinaryIO) -> None:
    """Add a regular file that has no owner or time. Raise OSError, also if `content` is shorter than `info` says."""
    out = tar.fileobj
    out.write(_encode_header(info))
    remaining = info.size
    while remaining:
        chunk = content.read(min(remaining, _CHUNK_BYTES))
        if not chunk:
            raise OSError("unexpected end of data")
        out.write(chunk)
        remaining -= len(chunk)
    out.write(bytes(-info.size % tarfile.BLOCKSIZE))
    tar.offset = out.tell()


def _encode_header(info: tarfile.TarInfo) -> bytes:
    if not info.name.isascii() or len(info.name) > tarfile.LENGTH_NAME or info.size > _USTAR_SIZE_BYTES_MAX:
        return info.tobuf(tarfile.PAX_FORMAT)
    name = info.name.encode().ljust(tarfile.LENGTH_NAME, b"\0")
    start = b"%s%07o\x000000000\x000000000\x00%011o\x0000000000000\x00" % (name, info.mode, info.size)
    return b"%s%06o\x00 %s" % (start, sum(start) + _CONSTANT_SUM, _AFTER_CHECKSUM)
