"""Requests lists from the kernel, and adds routes. See netlink(7) and rtnetlink(7)."""

import os
import socket
import struct
from collections.abc import Iterator

READ_BYTES = 64 * 1024
_HEADER = struct.Struct("=IHHII")  # length, type, flags, sequence number, port
_ATTRIBUTE = struct.Struct("=HH")  # length, type
_ERROR, _DONE = 2, 3
_DUMP_REQUEST, _CREATE_REQUEST = 0x301, 0x405
_NEW_ROUTE, _RTA_DST, _RTA_OIF = 24, 1, 4
_ROUTE = struct.Struct("=BBxxBBBB4x")  # family, prefix length, table, origin, scope, type
_MAIN_TABLE, _STATIC, _LINK_SCOPE, _UNICAST = 254, 4, 253, 1


def dump(kernel: socket.socket, kind: int, request: bytes) -> Iterator[bytes]:
    """Send a dump request, and yield the payload of each reply. Raise OSError if the kernel rejects it."""
    return _request(kernel, kind, _DUMP_REQUEST, request)


def add_link_route(family: int, address: str, prefix: int, interface: str) -> None:
    """Route a network to an interface, without a gateway. Raise OSError on failure."""
    request = _ROUTE.pack(family, prefix, _MAIN_TABLE, _STATIC, _LINK_SCOPE, _UNICAST)
    index = struct.pack("=I", socket.if_nametoindex(interface))
    for kind, value in ((_RTA_DST, socket.inet_pton(family, address)), (_RTA_OIF, index)):
        request += _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        list(_request(kernel, _NEW_ROUTE, _CREATE_REQUEST, request))


def _request(kernel: socket.socket, kind: int, flags: int, request: bytes) -> Iterator[bytes]:
    kernel.send(_HEADER.pack(_HEADER.size + len(request), kind, flags, 0, 0) + request)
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
