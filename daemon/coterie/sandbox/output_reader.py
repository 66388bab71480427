"""Reads what a command writes, line by line, and shares the event loop with all other work."""

import os
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

import trio

from coterie.formats.lines import Cutter, LineSplitter

TURN_S_MAX: Final = 0.005


class Turns:
    """Limits the time of a piece of work, which asks after each of its parts whether others must have a turn."""

    def __init__(self) -> None:
        self._ends_at = time.monotonic() + TURN_S_MAX

    async def share(self) -> None:
        """Lets the other tasks run if this one has for long enough. Not even a cancellation stops the work here."""
        if time.monotonic() >= self._ends_at:
            await trio.lowlevel.cancel_shielded_checkpoint()
            self._ends_at = time.monotonic() + TURN_S_MAX


LINE_CHARS_MAX: Final = 1024 * 1024
"""A longer line is told in pieces. Commands such as `::set-output` may bring a whole output."""
READ_BYTES: Final = 64 * 1024  # as much as a pipe holds


@dataclass(frozen=True, slots=True)
class Listener:
    """Receives the output of a command: each line, unless `on_block` takes many at once.

    `on_block` gets lines with line feeds between them, and answers False if they must come one by one. `cutter` knows
    where a line may be cut that is too long. `go_on` does a part of the work that a line has left, until there is none.
    """

    on_line: Callable[[str], None]
    on_block: Callable[[str], bool] = lambda _: False
    cutter: Cutter | None = None
    go_on: Callable[[], bool] = lambda: False


class Output:
    """The read end of a command's pipe; `is_over` once all that could write to it are gone."""

    def __init__(self, descriptor: int, listener: Listener) -> None:
        os.set_blocking(descriptor, False)  # of our end alone
        self._descriptor = descriptor
        self._listener = listener
        self._lines = LineSplitter(LINE_CHARS_MAX, listener.cutter)
        self.is_over = False

    async def read(self) -> None:
        """Tells every line until the output is over. Whoever was cancelled in it may call it again: no line is lost."""
        while not self.is_over:
            try:
                data = os.read(self._descriptor, READ_BYTES)
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self._descriptor)
                continue
            if data:
                await self._tell(self._lines.blocks(data))
                await trio.lowlevel.checkpoint_if_cancelled()
            else:
                await self._tell(self._lines.end())
                self.close()

    async def _tell(self, blocks: Iterator[str]) -> None:
        turns = Turns()
        for block in blocks:
            if self._listener.on_block(block):
                continue
            for line in block.split("\n"):
                self._listener.on_line(line)
                await turns.share()
                while self._listener.go_on():
                    await turns.share()

    @asynccontextmanager
    async def being_read(self) -> AsyncGenerator[None]:
        """Reads it for as long as the context is open."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.read)
            yield
            nursery.cancel_scope.cancel()

    def close(self) -> None:
        """Reads no more."""
        if not self.is_over:
            self.is_over = True
            os.close(self._descriptor)
