"""Streams changes as server-sent events (html.spec.whatwg.org, section "Server-sent events")."""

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

PAUSE_S = 0.05  # The pause after each event. It coalesces bursts of changes; the last change is always sent.


@asynccontextmanager
async def event_stream(daemon: Daemon, run: str | None) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Stream `run` events (coterie.run/1) and `coterie` events (coterie.status/1).

    If `run` (a unique ID prefix) is given, stream only that run, starting with its current state. Raise NotFound if
    there is no such run.
    """
    run_id = None if run is None else daemon.run(run).run
    with daemon.changes() as changes:
        yield _changes_of_runs(daemon, changes, run_id)


async def _changes_of_runs(
    daemon: Daemon, changes: AsyncIterator[str | None], run_id: str | None
) -> AsyncIterator[bytes]:
    yield _present(daemon, run_id)
    async for change in changes:
        if run_id is None or change == run_id:
            yield _present(daemon, change)
            await trio.sleep(PAUSE_S)


def _present(daemon: Daemon, run: str | None) -> bytes:
    if run is None:
        return _event("coterie", daemon.status())
    try:
        return _event("run", daemon.run(run))
    except NotFound:
        return HEARTBEAT  # The run was pruned after it changed.


@asynccontextmanager
async def execution_stream(executions: Executions, id_: str) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Stream `execution` events (coterie.execution/1, at most ten per second) and `step` events.

    The stream starts with the current state and ends with the final state. Raise NotFound if there is no such
    execution.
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
                break  # The remaining steps are sent with the next update.
        yield _event("execution", view)


def _event(name: str, view: object) -> bytes:
    return b"event: %b\ndata: %b\n\n" % (name.encode(), to_json(view))
