"""Runs successive calls in one trio event loop on the main thread, as `asyncio.Runner` does for asyncio."""

from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import copy_context
from queue import SimpleQueue
from typing import Any

import trio


class TrioRunner:
    """The loop is a guest of this thread, and advances only during `run` and `close`.

    Until it is closed, the thread cannot call `trio.run`.
    """

    def __init__(self) -> None:
        self._ticks = SimpleQueue[Callable[[], object]]()
        self._stop = trio.Event()
        self._end = Future[Any]()
        trio.lowlevel.start_guest_run(
            self._stop.wait, run_sync_soon_threadsafe=self._ticks.put, done_callback=self._end.set_result
        )

    def run(self, function: Callable[[], Awaitable[Any]]) -> Any:
        result = Future[Any]()

        async def call() -> None:
            try:
                result.set_result(await function())
            except BaseException as error:  # noqa: BLE001 - `run` raises it, and a system task must not
                result.set_exception(error)

        trio.lowlevel.spawn_system_task(call, context=copy_context())
        self._advance_until(result)
        return result.result()

    def close(self) -> None:
        """Cancel a call that a signal has interrupted, so that its `finally` blocks run."""
        if not self._end.done():
            self._stop.set()
        self._advance_until(self._end)

    def _advance_until(self, awaited: Future[Any]) -> None:
        while not awaited.done():
            if self._end.done():
                self._end.result().unwrap()  # only an error of the loop ends it during a call
            self._ticks.get()()
