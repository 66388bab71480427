"""Passes open files instead of their content between the daemon and a client on the same machine.

A descriptor accompanies the first bytes of a request or a response, whose header DESCRIPTOR_HEADER then says that it
replaces the body. A forwarded socket drops descriptors, so a client first sends one to `/v1/health`, which says whether
it has arrived.
"""

import os
import socket
from collections.abc import AsyncGenerator
from contextvars import ContextVar
from http import HTTPStatus
from pathlib import Path
from typing import Final

import trio
from starlette.requests import Request
from starlette.responses import Response

from coterie.api.connections import HttpConnection
from coterie.api.problems import RequestRejected
from coterie.client.calls.connection import DESCRIPTOR_HEADER
from coterie.system.descriptors import CONTROL_BYTES, decode_descriptor, encode_descriptor
from coterie.system.disk import translate_disk_errors
from coterie_protocols.errors import UserError

READ_BYTES: Final = 4 * 1024**2
"""Each read is handed to a thread."""


class LocalConnection(HttpConnection):
    """Holds at most one descriptor in each direction, and closes those that were not taken."""

    def __init__(self, stream: trio.SocketStream) -> None:
        super().__init__(stream)
        self._received: int | None = None
        self._outgoing: int | None = None

    async def receive_some(self, bytes_max: int) -> bytes:
        try:
            data, control, _, _ = await self.socket.recvmsg(bytes_max, CONTROL_BYTES, socket.MSG_CMSG_CLOEXEC)
        except OSError as error:
            raise trio.BrokenResourceError(error.strerror) from error
        if (descriptor := decode_descriptor(control)) is not None:
            _close(self._received)
            self._received = descriptor
        return data

    async def _send(self, data: bytes) -> None:
        if self._outgoing is not None:
            try:
                sent = await self.socket.sendmsg([data], encode_descriptor(self._outgoing))
            except OSError as error:
                raise trio.BrokenResourceError(error.strerror) from error
            self.pass_descriptor(None)
            data = data[sent:]
        await super()._send(data)

    def take_descriptor(self) -> int | None:
        """The caller closes it."""
        descriptor = self._received
        self._received = None
        return descriptor

    def pass_descriptor(self, descriptor: int | None) -> None:
        """Send it with the next bytes, and then close it."""
        _close(self._outgoing)
        self._outgoing = descriptor

    def abort(self) -> None:
        super().abort()
        _close(self.take_descriptor())
        self.pass_descriptor(None)


CONNECTION: Final[ContextVar[LocalConnection]] = ContextVar("coterie_control_connection")
"""It is not set for the dashboard's requests."""


def _close(descriptor: int | None) -> None:
    if descriptor is not None:
        os.close(descriptor)


def _take_descriptor() -> int | None:
    connection = CONNECTION.get(None)
    return None if connection is None else connection.take_descriptor()


def discard_descriptor() -> bool:
    """Return whether the current request had one."""
    descriptor = _take_descriptor()
    _close(descriptor)
    return descriptor is not None


async def read_passed_file() -> AsyncGenerator[bytes]:
    """Yield the content of the file that replaces the current request's body. Raise UserError."""
    descriptor = _take_descriptor()
    if descriptor is None:
        raise RequestRejected(HTTPStatus.BAD_REQUEST, "the request's file descriptor has not arrived")
    try:
        offset = 0
        # The client's file system can hang.
        while chunk := await trio.to_thread.run_sync(os.pread, descriptor, READ_BYTES, offset, abandon_on_cancel=True):
            offset += len(chunk)
            yield chunk
    except OSError as error:
        raise UserError(f"cannot read the file: {error.strerror}", "check its disk, and try again") from None
    finally:
        os.close(descriptor)


def accepts_descriptor(request: Request) -> bool:
    return DESCRIPTOR_HEADER in request.headers and CONNECTION.get(None) is not None


def respond_with_descriptor(path: Path, media_type: str) -> Response:
    """The request must accept that, and the file must never change. Raise UserError."""
    with translate_disk_errors(path):
        CONNECTION.get().pass_descriptor(os.open(path, os.O_RDONLY))
    return Response(headers={DESCRIPTOR_HEADER: "body"}, media_type=media_type)
