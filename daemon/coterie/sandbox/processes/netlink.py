"""Requests lists from the kernel. See netlink(7)."""

import os
import socket
import struct
from collections.abc import Iterator

READ_BYTES = 64 * 1024
_HEADER = struct.Struct("=IHHII")  # length, type, flags, sequence number, port
_ATTRIBUTE = struct.Struct("=HH")  # length, type
_ERROR, _DONE = 2, 3
_DUMP_REQUEST = 0x301


def dump(kernel: socket.socket, kind: int, request: bytes) -> Iterator[bytes]:
    """Send a dump request, and yield the payload of each reply. Raise OSError if the kernel rejects it."""
    kernel.send(_HEADER.pack(_HEADER.size + len(request), kind, _DUMP_REQUEST, 0, 0) + request)
    while True:
        for reply_kind, body in _split(kernel.recv(READ_BYTES), _HEADER):
            if reply_kind in (_DONE, _ERROR):
                if code := -struct.unpack_from("=i", body)[0]:
                    raise OSError(code, os.strerror(code), "netlink")
                return
            yield body


def parse_attributes(data: bytes) -> dict[int, bytes]:
    return dict(_split(data, _ATTRIBUTE))


def _split(data: bytes, header: struct.Struct) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the payload of each message or attribute. Both are padded to four bytes."""
    offset = 0
    while offset < len(data):
        length, kind, *_ = header.unpack_from(data, offset)
        yield kind, data[offset + header.size : offset + length]
        offset += (length + 3) & ~3
