"""Notices that a file is opened, through any mount and by any process. Access times are too often disabled for that."""

import ctypes
import os
import select
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import trio

_IN_OPEN: Final = 0x20


@asynccontextmanager
async def watch_for_open(path: Path) -> AsyncGenerator[Callable[[], bool] | None]:
    """Yield a function that says whether the file has been opened, or None if inotify is unavailable or exhausted."""
    libc = ctypes.CDLL(None)
    descriptor: int = libc.inotify_init1(os.O_CLOEXEC) if hasattr(libc, "inotify_init1") else -1
    if descriptor < 0:
        yield None
        return
    try:
        events = select.poll()
        events.register(descriptor, select.POLLIN)
        is_watched = libc.inotify_add_watch(descriptor, os.fsencode(path), _IN_OPEN) >= 0
        yield (lambda: bool(events.poll(0))) if is_watched else None
    finally:
        # The kernel waits for an RCU grace period, which would add about 20 ms to every job.
        trio.lowlevel.start_thread_soon(lambda: os.close(descriptor), lambda _: None)
