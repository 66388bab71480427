"""A pilot's end of a socket over which its executor also passes open files."""

import os
import socket
import stat
from collections import deque
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

import trio

from coterie.system.descriptors import CONTROL_BYTES, decode_descriptor
from coterie_protocols.errors import BadMessage

DESCRIPTORS_MAX: Final = 16
"""How many may wait for their frames. More could exhaust the descriptors of the daemon."""
_RECEIVE_BYTES: Final = 64 * 1024


class ExecutorStream(trio.abc.Stream):
    """Descriptors are taken in the order in which they were sent."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._descriptors = deque[int]()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Also raise BadMessage."""
        try:
            data, ancillary, _, _ = await self._stream.socket.recvmsg(
                max_bytes or _RECEIVE_BYTES, CONTROL_BYTES, socket.MSG_CMSG_CLOEXEC
            )
        except OSError as error:
            raise trio.BrokenResourceError(str(error)) from None
        if (descriptor := decode_descriptor(ancillary)) is not None:
            self._descriptors.append(descriptor)
        if len(self._descriptors) > DESCRIPTORS_MAX:
            raise BadMessage("too many files were passed")
        return data

    @contextmanager
    def take_file(self) -> Generator[int]:
        """Yield the next descriptor, and then close it. Raise BadMessage unless it is that of a regular file."""
        if not self._descriptors:
            raise BadMessage("a frame lacks its file")
        descriptor = self._descriptors.popleft()
        try:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):  # a pipe or a device could block a thread forever
                raise BadMessage("a passed file is not a regular one")
            yield descriptor
        finally:
            os.close(descriptor)

    def close(self) -> None:
        self._stream.socket.close()
        while self._descriptors:
            os.close(self._descriptors.popleft())

    async def aclose(self) -> None:
        self.close()
        await trio.lowlevel.checkpoint()
