"""Decodes the events of inotify(7)."""

import os
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

OVERFLOW: Final = 0x4000
IGNORED: Final = 0x8000
READ_BYTES: Final = 64 * 1024
_HEADER: Final = struct.Struct("iIII")


class Event(NamedTuple):
    watch: int
    mask: int
    name: str
    """Within a watched directory, or empty."""


def iter_events(data: bytes) -> Iterator[Event]:
    start = 0
    while start < len(data):
        watch, mask, _, size = _HEADER.unpack_from(data, start)
        start += _HEADER.size + size
        yield Event(watch, mask, os.fsdecode(data[start - size : start].rstrip(b"\0")))
