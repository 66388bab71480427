"""The dashboard's change feed. Events carry only IDs; the dashboard then requests the data that it displays."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio
from pydantic_core import to_json

from coterie.cluster.interface import Daemon
from coterie.engine.service.service import Executions

TOGETHER_S: Final = 0.25
"""The first change of a burst is sent immediately. Further changes within this interval are sent as one event."""
BEGINNING: Final = b"retry: 2000\n\n"


@asynccontextmanager
async def feed(daemon: Daemon, executions: Executions | None) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Stream `changes` events.

    Each event lists the IDs of changed `runs` and `executions`. Its `coterie` flag is set if anything else changed,
    such as members or schedules.
    """
    with daemon.changes() as changes:
        async with trio.open_nursery() as nursery:
            pending = _News()
            nursery.start_soon(pending.of_runs, changes)
            if executions is not None:
                nursery.start_soon(pending.of_executions, executions)
            yield _told(pending)
            nursery.cancel_scope.cancel()


class _News:
    """Collects the changes that have not been sent yet."""

    def __init__(self) -> None:
        self.come = trio.Event()
        self._runs: dict[str, None] = {}
        self._executions: dict[str, None] = {}
        self._coterie = False

    async def of_runs(self, changes: AsyncIterator[str | None]) -> None:
        async for run in changes:
            if run is None:
                self._coterie = True
            else:
                self._runs[run] = None
            self.come.set()

    async def of_executions(self, executions: Executions) -> None:
        with executions.watchers.all.watch() as changes:
            async for execution in changes:
                self._executions[execution] = None
                self.come.set()

    def take(self) -> bytes:
        payload = {"runs": list(self._runs), "coterie": self._coterie, "executions": list(self._executions)}
        self.come, self._runs, self._executions, self._coterie = trio.Event(), {}, {}, False
        return b"event: changes\ndata: %b\n\n" % to_json(payload)


async def _told(pending: _News) -> AsyncIterator[bytes]:
    yield BEGINNING
    while True:
        await pending.come.wait()
        yield pending.take()
        await trio.sleep(TOGETHER_S)
