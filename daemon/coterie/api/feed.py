"""Tells a page that something changed, not what it is like now: the page asks for what it shows."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio
from pydantic_core import to_json

from coterie.cluster.interface import Daemon
from coterie.engine.service.service import Executions

TOGETHER_S: Final = 0.25
"""The first change of a burst goes out at once, and those within so many seconds after it together."""
BEGINNING: Final = b"retry: 2000\n\n"


@asynccontextmanager
async def feed(daemon: Daemon, executions: Executions | None) -> AsyncGenerator[AsyncIterator[bytes]]:
    """`changes` events with the ids of `runs` and `executions`, and `coterie` for members, schedules and the like."""
    with daemon.changes() as changes:
        async with trio.open_nursery() as nursery:
            news = _News()
            nursery.start_soon(news.of_runs, changes)
            if executions is not None:
                nursery.start_soon(news.of_executions, executions)
            yield _told(news)
            nursery.cancel_scope.cancel()


class _News:
    """Collects what has yet to be told."""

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
        told = {"runs": list(self._runs), "coterie": self._coterie, "executions": list(self._executions)}
        self.come, self._runs, self._executions, self._coterie = trio.Event(), {}, {}, False
        return b"event: changes\ndata: %b\n\n" % to_json(told)


async def _told(news: _News) -> AsyncIterator[bytes]:
    yield BEGINNING
    while True:
        await news.come.wait()
        yield news.take()
        await trio.sleep(TOGETHER_S)
