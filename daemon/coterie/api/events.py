"""Sends changes as server-sent events (html.spec.whatwg.org, section "Server-sent events")."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager

import trio
from pydantic_core import to_json

from coterie.api.streams import HEARTBEAT
from coterie.cluster.interface import Daemon
from coterie.engine.model import RUN_ENDED
from coterie.engine.service.following import Watch
from coterie.engine.service.service import Executions
from coterie_protocols.errors import NotFound

PAUSE_S = 0.05  # after each event: a burst of changes to a run reaches a client as a few, the last one surely


@asynccontextmanager
async def event_stream(daemon: Daemon, run: str | None) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Events of this peer: `run` with coterie.run/1, and `coterie` with coterie.status/1.

    With `run` (a unique prefix; raises NotFound) its present state comes first, and nothing of other runs.
    """
    only = None if run is None else daemon.run(run).run
    with daemon.changes() as changes:
        yield _changes_of_runs(daemon, changes, only)


async def _changes_of_runs(
    daemon: Daemon, changes: AsyncIterator[str | None], only: str | None
) -> AsyncIterator[bytes]:
    yield _present(daemon, only)
    async for change in changes:
        if only is None or change == only:
            yield _present(daemon, change)
            await trio.sleep(PAUSE_S)


def _present(daemon: Daemon, run: str | None) -> bytes:
    if run is None:
        return _event("coterie", daemon.status())
    try:
        return _event("run", daemon.run(run))
    except NotFound:
        return HEARTBEAT  # forgotten since it changed


@asynccontextmanager
async def execution_stream(executions: Executions, id_: str) -> AsyncGenerator[AsyncIterator[bytes]]:
    """`execution` events with coterie.execution/1, at most ten a second, and `step` events; ends with the execution.

    The present state comes first, and the last one last. Raises NotFound.
    """
    async with executions.following.watch(id_) as watch:
        yield _changes_of_execution(watch)


async def _changes_of_execution(watch: Watch) -> AsyncIterator[bytes]:
    view = watch.present()
    yield _event("execution", view)
    while view.status not in RUN_ENDED:
        await watch.changed()
        view = watch.present()
        while steps := await watch.steps():
            yield b"".join([_event("step", step) for step in steps])
            if view.status not in RUN_ENDED:
                break  # the rest has time
        yield _event("execution", view)


def _event(name: str, view: object) -> bytes:
    return b"event: %b\ndata: %b\n\n" % (name.encode(), to_json(view))
