"""The ancillary data in which a message on a Unix socket carries a file descriptor."""

import socket
import struct
from collections.abc import Iterable
from typing import Final

_DESCRIPTOR: Final = struct.Struct("i")
CONTROL_BYTES: Final = socket.CMSG_LEN(_DESCRIPTOR.size)
"""The size to receive. One read returns those of at most one message, and the kernel closes all but the first."""


def encode_descriptor(descriptor: int) -> list[tuple[int, int, bytes]]:
    return [(socket.SOL_SOCKET, socket.SCM_RIGHTS, _DESCRIPTOR.pack(descriptor))]


def decode_descriptor(control: Iterable[tuple[int, int, bytes]]) -> int | None:
    """The caller closes it."""
    for level, kind, data in control:
        if (level, kind, len(data)) == (socket.SOL_SOCKET, socket.SCM_RIGHTS, _DESCRIPTOR.size):
            return int(_DESCRIPTOR.unpack(data)[0])
    return None
