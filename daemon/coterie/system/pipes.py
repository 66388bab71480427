"""Reads pipes so that no byte is ever only in the memory of a process. The functions raise OSError."""

import fcntl
import os
import sys
import termios
from typing import Final

_SPLICE_F_NONBLOCK: Final = 2


def count_unread(descriptor: int) -> int:
    """Return how many bytes are waiting in a pipe or a socket."""
    return int.from_bytes(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)), sys.byteorder)


def move_to_file(pipe: int, file: int, size: int) -> int:
    """Move up to `size` bytes in one system call, and return their number. See splice(2)."""
    return _call("splice", pipe, None, file, None, size=size)


def peek(pipe: int) -> bytes:
    """Return what is waiting in a pipe, and leave it there. See tee(2)."""
    size = count_unread(pipe)
    if not size:
        return b""
    read_end, write_end = os.pipe()
    try:
        fcntl.fcntl(write_end, fcntl.F_SETPIPE_SZ, fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ))
        return os.read(read_end, _call("tee", pipe, write_end, size=size))
    finally:
        os.close(read_end)
        os.close(write_end)


def _call(name: str, *arguments: int | None, size: int) -> int:
    """Python has no `os.tee`, and only some builds have `os.splice`."""
    import ctypes  # slow to import

    function = getattr(ctypes.CDLL(None, use_errno=True), name)
    while True:
        count: int = function(*arguments, ctypes.c_size_t(size), _SPLICE_F_NONBLOCK)
        if count >= 0:
            return count
        error = OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        if not isinstance(error, InterruptedError):
            raise error
