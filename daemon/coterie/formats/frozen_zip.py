"""Writes zip files whose bytes depend only on their members, so that every machine computes the same CID.

`zipfile` cannot do that, because its ZIP64 headers differ between releases of Python. This layout must never change.
Every member is uncompressed, has ZIP64 sizes, and is followed by its checksum, so the writer never seeks.
"""

import struct
import zlib
from collections.abc import Callable, Iterable
from typing import Final
from zipfile import ZipInfo

_VERSION: Final = 45
_UNIX: Final = 3
_FLAGS: Final = 0x0808
"""The checksum follows the content, and the name is in UTF-8."""
_IN_ZIP64: Final = 0xFFFFFFFF
_ZIP64_ID: Final = 1


class FrozenZip:
    def __init__(self, write: Callable[[bytes], object]) -> None:
        self._write = write
        self._size = 0
        self._directory: list[bytes] = []

    def add(self, info: ZipInfo, chunks: Iterable[bytes]) -> None:
        """Use only the name, the time, the external attributes and the extra fields of `info`."""
        name = info.filename.encode()
        year, month, day, hour, minute, second = info.date_time
        time = hour << 11 | minute << 5 | second // 2
        date = (year - 1980) << 9 | month << 5 | day
        common = struct.pack("<5H", _VERSION, _FLAGS, 0, time, date)
        offset = self._size

        extra = struct.pack("<2H2Q", _ZIP64_ID, 16, 0, 0) + info.extra
        sizes = struct.pack("<3I2H", 0, _IN_ZIP64, _IN_ZIP64, len(name), len(extra))
        self._append(b"PK\3\4" + common + sizes + name + extra)
        checksum = 0
        size = 0
        for chunk in chunks:
            checksum = zlib.crc32(chunk, checksum)
            size += len(chunk)
            self._append(chunk)
        self._append(b"PK\7\x08" + struct.pack("<I2Q", checksum, size, size))

        extra = struct.pack("<2H3Q", _ZIP64_ID, 24, size, size, offset) + info.extra
        sizes = struct.pack("<3I2H", checksum, _IN_ZIP64, _IN_ZIP64, len(name), len(extra))
        attributes = struct.pack("<3H2I", 0, 0, 0, info.external_attr, _IN_ZIP64)
        self._directory.append(b"PK\1\2" + bytes((_VERSION, _UNIX)) + common + sizes + attributes + name + extra)

    def finish(self) -> None:
        start = self._size
        for entry in self._directory:
            self._append(entry)
        end = self._size
        count = len(self._directory)
        self._append(
            b"PK\6\6" + struct.pack("<Q2H2I4Q", 44, _VERSION, _VERSION, 0, 0, count, count, end - start, start)
        )
        self._append(b"PK\6\7" + struct.pack("<IQI", 0, end, 1))
        self._append(b"PK\5\6" + struct.pack("<4H2IH", 0, 0, 0xFFFF, 0xFFFF, _IN_ZIP64, _IN_ZIP64, 0))

    def _append(self, data: bytes) -> None:
        self._write(data)
        self._size += len(data)
