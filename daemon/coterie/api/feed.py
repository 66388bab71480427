"""The dashboard's change feed. Events carry only IDs; the dashboard then requests the data that it displays."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

import trio
from pydantic_core import to_json

from coterie.cluster.interface import RunViews
from coterie.engine.service.service import ExecutionService

COALESCE_S: Final = 0.25
"""The first change of a burst is sent immediately. Further changes within this interval are sent as one event."""
PREAMBLE: Final = b"retry: 2000\n\n"


@asynccontextmanager
async def open_feed(
    daemon: RunViews, executions: ExecutionService | None, is_visible: Callable[[str | None], bool] = lambda _: True
) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Stream `changes` events.

    Each event lists the IDs of changed `runs` and `executions`. Its `coterie` flag is set if anything else changed,
    such as members or schedules. `is_visible` selects the changes by the run's ID, or None for that flag.
    """
    with daemon.watch_changes() as changes:
        async with trio.open_nursery() as nursery:
            pending = _PendingChanges()
            nursery.start_soon(pending.collect_runs, changes, is_visible)
            if executions is not None:
                nursery.start_soon(pending.collect_executions, executions)
            yield _stream_changes(pending)
            nursery.cancel_scope.cancel()


class _PendingChanges:
    """Collects the changes that have not been sent yet."""

    def __init__(self) -> None:
        self.available = trio.Event()
        self._runs: dict[str, None] = {}
        self._executions: dict[str, None] = {}
        self._coterie_changed = False

    async def collect_runs(self, changes: AsyncIterator[str | None], is_visible: Callable[[str | None], bool]) -> None:
        async for run in changes:
            if not is_visible(run):
                continue
            if run is None:
                self._coterie_changed = True
            else:
                self._runs[run] = None
            self.available.set()

    async def collect_executions(self, executions: ExecutionService) -> None:
        with executions.watchers.all.watch() as changes:
            async for execution in changes:
                self._executions[execution] = None
                self.available.set()

    def take(self) -> bytes:
        payload = {"runs": list(self._runs), "coterie": self._coterie_changed, "executions": list(self._executions)}
        self.available, self._runs, self._executions, self._coterie_changed = trio.Event(), {}, {}, False
        return b"event: changes\ndata: %b\n\n" % to_json(payload)


async def _stream_changes(pending: _PendingChanges) -> AsyncIterator[bytes]:
    yield PREAMBLE
    while True:
        await pending.available.wait()
        yield pending.take()
        await trio.sleep(COALESCE_S)
