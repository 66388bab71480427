"""Tells which paths of a tree have been written to, so that a try costs no scan of the whole tree. See inotify(7)."""

import os
import select
import threading
from collections.abc import Set
from contextlib import suppress
from typing import Final

from coterie.sandbox.processes.system_calls import LIBC
from coterie.tries.inotify import IGNORED, OVERFLOW, READ_BYTES, iter_events

EVERYTHING: Final = ""
"""The name of the top directory, which is also reported if events may be missing."""
_WRITES: Final = 0x2 | 0x4 | 0x8 | 0x40 | 0x80 | 0x100 | 0x200 | 0x400 | 0x800
"""MODIFY, ATTRIB, CLOSE_WRITE, MOVED_FROM, MOVED_TO, CREATE, DELETE, DELETE_SELF and MOVE_SELF."""


class WriteWatch:
    """One instance serves all lanes, because a user may have only 128. Any thread may call the methods."""

    def __init__(self) -> None:
        self._descriptor: int = LIBC.inotify_init1(os.O_CLOEXEC | os.O_NONBLOCK)
        self._poller = select.poll()
        if self._descriptor >= 0:
            self._poller.register(self._descriptor, select.POLLIN)
        self._lock = threading.Lock()
        self._directories: dict[int, tuple[str, str]] = {}
        """The tree and the name of each watched directory."""
        self._written: dict[str, set[str]] = {}
        self._blind: set[str] = set()
        """The trees that have a directory which could not be watched."""

    def add(self, top: str, directory: str) -> None:
        with self._lock:
            self._written.setdefault(top, set())
            number = LIBC.inotify_add_watch(self._descriptor, os.fsencode(f"{top}/{directory}"), _WRITES)
            if number < 0:
                self._blind.add(top)
            else:
                self._directories[number] = top, directory

    def list_written(self, top: str, *, forgets: bool = False) -> set[str]:
        with self._lock:
            if top in self._blind:
                return {EVERYTHING}
            with suppress(BlockingIOError):
                while True:
                    self._record(os.read(self._descriptor, READ_BYTES))
            written = self._written[top].copy()
            if forgets:
                self._written[top].clear()
            return written

    def peek(self, *tops: str) -> list[Set[str]]:
        """Like `list_written` for several trees, but much quicker if nothing has happened."""
        with self._lock:
            while self._poller.poll(0):
                self._record(os.read(self._descriptor, READ_BYTES))
            return [{EVERYTHING} if top in self._blind else self._written[top].copy() for top in tops]

    def _record(self, events: bytes) -> None:
        for number, mask, name in iter_events(events):
            if mask & OVERFLOW:
                for written in self._written.values():
                    written.add(EVERYTHING)
            elif mask & IGNORED:
                del self._directories[number]
            else:
                top, directory = self._directories[number]
                self._written[top].add(os.path.join(directory, name) if name else directory)
