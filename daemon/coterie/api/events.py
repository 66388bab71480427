"""Streams changes as server-sent events (html.spec.whatwg.org, section "Server-sent events")."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager

import trio
from pydantic_core import to_json

from coterie.api.streams import HEARTBEAT
from coterie.cluster.interface import Daemon
from coterie.cluster.job_view_cache import JobViewCache
from coterie.engine.model import RUN_ENDED
from coterie.engine.service.service import ExecutionService
from coterie.engine.service.streams import ExecutionWatch
from coterie_protocols.errors import NotFound

PAUSE_S = 0.05  # The pause after each event. It coalesces bursts of changes; the last change is always sent.


@asynccontextmanager
async def open_event_stream(daemon: Daemon, run: str | None) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Stream `run` events (coterie.run/1) and `coterie` events (coterie.status/1).

    If `run` (a unique ID prefix) is given, stream only that run, starting with its current state. Raise NotFound if
    there is no such run.
    """
    run_id = None if run is None else daemon.run(run).run
    with daemon.watch_changes() as changes:
        yield _stream_run_changes(daemon, changes, run_id)


async def _stream_run_changes(
    daemon: Daemon, changes: AsyncIterator[str | None], run_id: str | None
) -> AsyncIterator[bytes]:
    cache = JobViewCache()
    yield _encode_current_state(daemon, run_id, cache)
    async for change in changes:
        if run_id is None or change == run_id:
            yield _encode_current_state(daemon, change, cache)
            await trio.sleep(PAUSE_S)


def _encode_current_state(daemon: Daemon, run: str | None, cache: JobViewCache) -> bytes:
    if run is None:
        return _encode_event("coterie", daemon.get_status())
    try:
        return _encode_event("run", daemon.follow_run(run, cache))
    except NotFound:
        return HEARTBEAT  # The run was pruned after it changed.


@asynccontextmanager
async def open_execution_stream(executions: ExecutionService, id_: str) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Stream `execution` events (coterie.execution/1, at most ten per second) and `step` events.

    The stream starts with the current state and ends with the final state. Raise NotFound if there is no such
    execution.
    """
    async with executions.streams.watch(id_) as watch:
        yield _stream_execution_changes(watch)


async def _stream_execution_changes(watch: ExecutionWatch) -> AsyncIterator[bytes]:
    view = watch.get_view()
    yield _encode_event("execution", view)
    while view.status not in RUN_ENDED:
        await watch.wait_for_change()
        view = watch.get_view()
        while steps := await watch.take_changed_steps():
            yield b"".join([_encode_event("step", step) for step in steps])
            if view.status not in RUN_ENDED:
                break  # The remaining steps are sent with the next update.
        yield _encode_event("execution", view)


def _encode_event(name: str, view: object) -> bytes:
    return b"event: %b\ndata: %b\n\n" % (name.encode(), to_json(view))
