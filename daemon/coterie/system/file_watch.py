"""Notices that a file is opened, through any mount and by any process. Access times are too often disabled for that."""

import ctypes
import os
import select
import struct
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import trio

_IN_OPEN, _IN_Q_OVERFLOW, _IN_DONT_FOLLOW = 0x20, 0x4000, 0x2000000
_EVENT: Final = struct.Struct("iIII")
"""The events of a file, unlike those of a directory, have no name after these fields."""
_QUEUE_BYTES: Final = 1024 * 1024
"""Four times the size of a full queue by default."""


class FileWatch:
    """Watches files, also after they are renamed or linked."""

    def __init__(self) -> None:
        self._libc, self._events = ctypes.CDLL(None), select.poll()
        self.descriptor: int = self._libc.inotify_init1(os.O_CLOEXEC) if hasattr(self._libc, "inotify_init1") else -1
        if self.descriptor >= 0:
            self._events.register(self.descriptor, select.POLLIN)

    def add(self, path: Path) -> bool:
        """Watch a file. Return False if it is unreadable, or if inotify is unavailable or exhausted."""
        mask = _IN_OPEN | _IN_DONT_FOLLOW
        return self.descriptor >= 0 and self._libc.inotify_add_watch(self.descriptor, os.fsencode(path), mask) >= 0

    def was_opened(self) -> bool:
        """Return whether one of the files may have been opened since the last call."""
        events = os.read(self.descriptor, _QUEUE_BYTES) if self._events.poll(0) else b""
        masks = (mask for _, mask, _, _ in _EVENT.iter_unpack(events))
        return len(events) == _QUEUE_BYTES or any(mask & (_IN_OPEN | _IN_Q_OVERFLOW) for mask in masks)


@asynccontextmanager
async def open_file_watch() -> AsyncGenerator[FileWatch]:
    watch = FileWatch()
    try:
        yield watch
    finally:
        if watch.descriptor >= 0:  # the kernel waits for an RCU grace period, which would add about 20 ms to every job
            trio.lowlevel.start_thread_soon(lambda: os.close(watch.descriptor), lambda _: None)
