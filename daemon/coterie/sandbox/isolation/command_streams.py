"""The pipes and pseudo-terminals through which a user interacts with a command in a job."""

import errno
import fcntl
import os
import socket
import struct
import termios
from collections.abc import Generator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from typing import Final

import trio

from coterie.sandbox.isolation.job_processes import StandardStreams, open_pipe

READ_BYTES: Final = 32 * 1024
DRAIN_BYTES_MAX: Final = 1024 * 1024
"""How much is read after a command has exited. Its background processes may never stop writing."""
_CELLS_MAX: Final = 0xFFFF


class Endpoint:
    """Our end of a pipe or pseudo-terminal. It owns the descriptor."""

    def __init__(self, descriptor: int) -> None:
        os.set_blocking(descriptor, False)
        self._descriptor: int | None = descriptor
        self._drain_bytes: int | None = None
        self._wait = trio.CancelScope()

    async def read(self) -> bytes:
        """Return the next bytes, or no bytes at the end."""
        await trio.lowlevel.checkpoint()
        while self._descriptor is not None and (self._drain_bytes is None or self._drain_bytes > 0):
            try:
                data = os.read(self._descriptor, READ_BYTES)
            except BlockingIOError:
                if self._drain_bytes is not None:
                    break
                with trio.CancelScope() as self._wait:
                    await trio.lowlevel.wait_readable(self._descriptor)
            except OSError as error:
                if error.errno != errno.EIO:  # a terminal that no process has open
                    raise
                break
            else:
                if self._drain_bytes is not None:
                    self._drain_bytes -= len(data)
                return data
        return b""

    def stop_waiting(self) -> None:
        """Make `read` return only the data that has already been written."""
        self._drain_bytes = DRAIN_BYTES_MAX
        self._wait.cancel()

    async def write(self, data: bytes) -> None:
        """Write all of `data`, or discard it if the other end is closed."""
        while data and self._descriptor is not None:
            try:
                await trio.lowlevel.wait_writable(self._descriptor)
                if self._descriptor is not None:
                    data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:
                continue
            except (OSError, trio.ClosedResourceError):
                return

    def resize(self, rows: int, columns: int) -> None:
        """Set a terminal's size. If it has changed, the kernel sends SIGWINCH to the foreground process group."""
        if self._descriptor is not None:
            fcntl.ioctl(self._descriptor, termios.TIOCSWINSZ, _pack_size(rows, columns))

    def close(self) -> None:
        if (descriptor := self._descriptor) is not None:
            self._descriptor = None
            trio.lowlevel.notify_closing(descriptor)
            os.close(descriptor)


@dataclass(frozen=True, slots=True)
class Pipes:
    """The three standard streams of a command. `streams` holds the command's ends."""

    streams: StandardStreams
    stdin: Endpoint
    stdout: Endpoint
    stderr: Endpoint


@contextmanager
def open_pipes() -> Generator[Pipes]:
    (child_in, stdin), (stdout, child_out), (stderr, child_error) = (open_pipe() for _ in range(3))
    with ExitStack() as stack:
        streams = stack.enter_context(closing(StandardStreams("ioe", [child_in, child_out, child_error])))
        yield Pipes(streams, *(stack.enter_context(closing(Endpoint(end))) for end in (stdin, stdout, stderr)))


class TerminalRequest:
    """A request for a pseudo-terminal. The supervisor creates it, so that it exists in the sandbox's /dev/pts."""

    def __init__(self, rows: int, columns: int) -> None:
        self._socket, remote = socket.socketpair()
        self._socket.send(_pack_size(rows, columns))
        self.streams = StandardStreams("t", [remote.detach()])

    async def receive(self) -> Endpoint | None:
        """Return the terminal's master side, or None if the command could not be started."""
        await trio.lowlevel.wait_readable(self._socket)
        try:
            _, descriptors, _, _ = socket.recv_fds(self._socket, 1, 1)
        except ConnectionResetError:
            return None
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
            if os.isatty(descriptor):  # the supervisor runs with the job's privileges, so it is not trusted
                return Endpoint(descriptor)
            os.close(descriptor)
        return None

    def close(self) -> None:
        self.streams.close()
        self._socket.close()


def _pack_size(rows: int, columns: int) -> bytes:
    """Return a `struct winsize`; see ioctl_tty(2)."""
    return struct.pack("4H", *(min(max(cells, 0), _CELLS_MAX) for cells in (rows, columns, 0, 0)))
