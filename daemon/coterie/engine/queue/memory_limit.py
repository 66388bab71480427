"""Kills the worker or command of a map's item that exceeds its memory limit. The engine then fails that try."""

import os
import signal
from contextlib import suppress

import anyio

from coterie.lists.executor.memory_watch import POLL_INTERVAL_S, MemoryWatch


class MemoryLimit:
    """The supervisor of each workspace is a child of this process, and starts each worker and command as a session."""

    def __init__(self, limit: int) -> None:
        self._watch = MemoryWatch(limit)
        self.problem = ""
        """A warning for the user, once an item has been killed."""

    async def enforce(self) -> None:
        while True:
            await anyio.sleep(POLL_INTERVAL_S)
            for leader in filter(self._watch.is_exceeded, self._watch.list_grandchildren()):
                self.problem = f"an item was killed, because it exceeded {self._watch.describe()}"
                with suppress(ProcessLookupError):  # it has just ended
                    os.killpg(leader, signal.SIGKILL)
