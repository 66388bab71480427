"""One command as the engine sees it: what is started, its end, and as much of its output as is kept."""

import os
import signal
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

import anyio

from coterie.sandbox.processes.client import KILLED_DRAIN_S, Command, Exit, SupervisorClient

Stream = Literal[1, 2]
"""The number of a descriptor: 1 is stdout, 2 is stderr."""

OnOutput = Callable[[Stream, bytes], None]
"""Told a piece of output. It is called in the event loop, so it must be quick, and it must not raise."""

READ_BYTES: Final = 8 * 1024  # at a turn of the event loop: who floods its log must not hold up the others
DRAIN_S: Final = 1.0
"""The time for output of what a command left running, after its own process has ended (GitHub's runner: 5 s)."""


@dataclass(frozen=True, slots=True)
class SpawnedCommand:
    """A command to start: `argv[0]` is a path. The environment is complete; nothing is inherited.

    `stdin` is what it can read; None is no input. With `merged` stderr comes in order with stdout, as stream 1.
    `channel` is a descriptor of ours that becomes descriptor 3 of the command; it stays open here.
    """

    argv: tuple[str, ...]
    env: Mapping[str, str]
    cwd: Path
    stdin: bytes | None = None
    merged: bool = True
    channel: int | None = None


class HeadAndTail:
    """The first half of `bytes_max` and the last half; what lies between is left out, and said."""

    def __init__(self, bytes_max: int) -> None:
        self._head_max = bytes_max // 2
        self._tail_max = bytes_max - self._head_max
        self._head: list[bytes] = []
        self._head_bytes = 0
        self._tail: deque[bytes] = deque()
        self._tail_bytes = 0
        self.left_out = 0

    def add(self, data: bytes) -> None:
        """One more piece of output."""
        room = self._head_max - self._head_bytes
        if room > 0:
            self._head.append(data[:room])
            self._head_bytes += min(room, len(data))
            data = data[room:]
        if data:
            self._tail.append(data)
            self._tail_bytes += len(data)
            self._shorten()

    def _shorten(self) -> None:
        surplus = self._tail_bytes - self._tail_max
        while surplus > 0:
            piece = self._tail.popleft()
            gone = min(surplus, len(piece))
            if gone < len(piece):
                self._tail.appendleft(piece[gone:])
            self._tail_bytes -= gone
            self.left_out += gone
            surplus -= gone

    @property
    def value(self) -> bytes:
        """The captured bytes, with a line in the place of what is left out."""
        gap = f"\n[... {self.left_out} bytes left out ...]\n".encode() if self.left_out else b""
        return b"".join([*self._head, gap, *self._tail])


class Process:
    """A command from its start to its end; await `wait()`, or use it as a context manager that ends it."""

    def __init__(
        self,
        client: SupervisorClient,
        command: Command,
        pipes: dict[int, Stream],
        on_output: OnOutput,
        grace_s: float,
        on_pipe_closed: Callable[[int], None],
    ) -> None:
        self._client = client
        self._command = command
        self._on_output = on_output
        self._grace_s = grace_s
        self._on_pipe_closed = on_pipe_closed
        self.pipes = pipes
        """The open descriptors from which its output is read."""

    async def __aenter__(self) -> "Process":
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.stop()

    @property
    def ended(self) -> bool:
        """Has its own process ended, or never begun?"""
        return self._command.has_ended

    async def wait(self) -> Exit:
        """Returns when it has ended, its output has been told, and what it left running has been killed.

        On cancellation it is stopped first (see `stop`). Raises CannotStart, SupervisorLost.
        """
        try:
            await self._client.wait(self._command)
            if self.pipes and self._command.error is None:
                await self._drain(DRAIN_S)
        finally:
            await self.stop()
        return self._command.get_exit()

    async def stop(self) -> None:
        """Ends it: SIGTERM to its process group, after the grace SIGKILL to all that it started. Output is still told.

        Shielded from cancellation, and bounded by the grace and a few seconds.
        """
        if self._command.has_processes:
            with anyio.CancelScope(shield=True):
                await self._stop()
        for descriptor in list(self.pipes):
            self._close(descriptor)

    async def _stop(self) -> None:
        if not self.ended:
            await self._client.send_signal(self._command, signal.SIGTERM)
            with anyio.move_on_after(self._grace_s):
                await self._client.wait(self._command)
        if self._command.has_processes:
            await self._client.kill(self._command)
        await self._drain(KILLED_DRAIN_S)

    async def _drain(self, timeout_s: float) -> None:
        with anyio.move_on_after(timeout_s):
            await self._client.wait_until(self._command.id, lambda: not self.pipes)

    def read(self, descriptor: int) -> bool:
        """Reads output, or the end of it; returns whether there may be more. Raises BlockingIOError."""
        data = os.read(descriptor, READ_BYTES)
        if data:
            self._on_output(self.pipes[descriptor], data)
            return True
        self._close(descriptor)
        return False

    def read_all(self) -> None:
        """Takes what the pipes hold now: as much as one of them can (64 KiB)."""
        for descriptor in list(self.pipes):
            try:
                while self.read(descriptor):
                    pass
            except BlockingIOError:
                continue

    def _close(self, descriptor: int) -> None:
        del self.pipes[descriptor]
        self._on_pipe_closed(descriptor)
        os.close(descriptor)
        if self.ended:
            self._client.notify(self._command.id)
