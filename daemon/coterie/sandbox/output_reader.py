"""Reads a command's output line by line without starving other tasks on the event loop."""

import os
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

import trio

from coterie.formats.lines import LineSplitter, SplitPolicy

TIME_SLICE_S: Final = 0.005


class TimeSlicer:
    """A time slice for long-running work. Call `yield_if_due` after each unit of work."""

    def __init__(self) -> None:
        self._ends_at = time.monotonic() + TIME_SLICE_S

    async def yield_if_due(self) -> None:
        """Let other tasks run if the time slice has expired. This is not a cancellation point."""
        if time.monotonic() >= self._ends_at:
            await trio.lowlevel.cancel_shielded_checkpoint()
            self._ends_at = time.monotonic() + TIME_SLICE_S


LINE_CHARS_MAX: Final = 1024 * 1024
"""Longer lines are delivered in chunks. The limit is high because commands like `::set-output` carry whole outputs."""
READ_BYTES: Final = 16 * 1024
"""Limits a block of short lines, which is processed without a pause."""
BATCH_S: Final = 0.01
BATCH_BYTES: Final = 1024
"""After less output than this, the reader lets more accumulate, because waking up costs much more than a line."""


@dataclass(frozen=True, slots=True)
class OutputListener:
    """The callbacks that receive a command's output.

    `on_block` is offered a block of newline-separated lines. If it returns False, they go to `on_line` one by one.
    `split_policy` chooses where to split long lines. `process_pending` does part of the work that a line has queued,
    and returns False when none remains.
    """

    on_line: Callable[[str], None]
    on_block: Callable[[str], bool] = lambda _: False
    split_policy: SplitPolicy | None = None
    process_pending: Callable[[], bool] = lambda: False


class OutputReader:
    """A reader for a command's output pipe. `is_closed` becomes true when all writers have closed the pipe."""

    def __init__(self, descriptor: int, listener: OutputListener) -> None:
        os.set_blocking(descriptor, False)  # affects only the read end
        self._descriptor = descriptor
        self._listener = listener
        self._lines = LineSplitter(LINE_CHARS_MAX, listener.split_policy)
        self._slicer = TimeSlicer()
        self.is_closed = False

    async def read(self, batch_s: float = 0) -> None:
        """Deliver lines until EOF, at most `batch_s` late.

        After a cancellation, this method can be called again without losing any line.
        """
        batch_bytes = 0
        while not self.is_closed:
            try:
                data = os.read(self._descriptor, READ_BYTES)
            except BlockingIOError:
                if batch_s and 0 < batch_bytes < BATCH_BYTES:
                    await trio.sleep(batch_s)
                batch_bytes = 0
                await trio.lowlevel.wait_readable(self._descriptor)
                continue
            if data:
                batch_bytes += len(data)
                await self._deliver(self._lines.feed_blocks(data))
                await self._slicer.yield_if_due()  # the data may not have completed a line
                await trio.lowlevel.checkpoint_if_cancelled()
            else:
                await self._deliver(self._lines.finish())
                self.close()

    async def _deliver(self, blocks: Iterator[str]) -> None:
        slicer = self._slicer
        for block in blocks:
            if self._listener.on_block(block):
                await slicer.yield_if_due()
                continue
            for line in block.split("\n"):
                self._listener.on_line(line)
                await slicer.yield_if_due()
                while self._listener.process_pending():
                    await slicer.yield_if_due()

    @asynccontextmanager
    async def read_in_background(self) -> AsyncGenerator[None]:
        """Read the output in a background task until the context exits."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.read, BATCH_S)
            yield
            nursery.cancel_scope.cancel()

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            os.close(self._descriptor)
