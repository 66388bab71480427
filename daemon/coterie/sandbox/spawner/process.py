"""The engine's view of one command: its specification, its exit status and its captured output."""

import fcntl
import os
import signal
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

import anyio

from coterie.sandbox.processes.client import KILLED_DRAIN_S, Command, Exit, SupervisorClient

Stream = Literal[1, 2]
"""A file descriptor number: 1 for stdout, 2 for stderr."""

OnOutput = Callable[[Stream, bytes], None]
"""A callback for each chunk of output. It runs on the event loop, so it must be fast and must not raise."""

READ_BYTES: Final = 8 * 1024  # per event loop iteration, so that a noisy command cannot starve the others
DRAIN_S: Final = 1.0
"""How long to wait for output from background processes after a command exits. GitHub's runner waits 5 s."""


@dataclass(frozen=True, slots=True)
class SpawnedCommand:
    """A command to start. `argv[0]` is a path, and `env` is the complete environment: nothing is inherited.

    `stdin` is the command's input, or None for no input. With `merged`, stderr is interleaved with stdout as stream 1.
    `channel` is a descriptor that becomes the command's descriptor 3 and stays open in this process.
    """

    argv: tuple[str, ...]
    env: Mapping[str, str]
    cwd: Path
    stdin: bytes | None = None
    merged: bool = True
    channel: int | None = None


class HeadAndTail:
    """A buffer that retains the first and last `bytes_max / 2` bytes of output and counts the bytes omitted."""

    def __init__(self, bytes_max: int) -> None:
        self._head_max = bytes_max // 2
        self._tail_max = bytes_max - self._head_max
        self._head: list[bytes] = []
        self._head_bytes = 0
        self._tail: deque[bytes] = deque()
        self._tail_bytes = 0
        self.omitted_bytes = 0

    def add(self, data: bytes) -> None:
        """Append a chunk of output."""
        head_space = self._head_max - self._head_bytes
        if head_space > 0:
            self._head.append(data[:head_space])
            self._head_bytes += min(head_space, len(data))
            data = data[head_space:]
        if data:
            self._tail.append(data)
            self._tail_bytes += len(data)
            self._trim_tail()

    def _trim_tail(self) -> None:
        surplus = self._tail_bytes - self._tail_max
        while surplus > 0:
            chunk = self._tail.popleft()
            dropped = min(surplus, len(chunk))
            if dropped < len(chunk):
                self._tail.appendleft(chunk[dropped:])
            self._tail_bytes -= dropped
            self.omitted_bytes += dropped
            surplus -= dropped

    @property
    def value(self) -> bytes:
        """The captured bytes, with a marker line in place of the omitted part."""
        gap = f"\n[... {self.omitted_bytes} bytes omitted ...]\n".encode() if self.omitted_bytes else b""
        return b"".join([*self._head, gap, *self._tail])


class Process:
    """A started command. Await `wait()`, or use it as a context manager that stops the command on exit."""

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
        """The open descriptors from which the command's output is read."""

    async def __aenter__(self) -> "Process":
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.stop()

    @property
    def has_ended(self) -> bool:
        """True if the main process has exited or could not be started."""
        return self._command.has_ended

    async def wait(self) -> Exit:
        """Wait until the command has exited, its output has been delivered, and its leftover processes are dead.

        On cancellation, stop the command first (see `stop`). Raise CannotStart or SupervisorLost.
        """
        try:
            await self._client.wait(self._command)
            if self.pipes and self._command.error is None:
                await self._drain(DRAIN_S)
        finally:
            await self.stop()
        return self._command.get_exit()

    async def stop(self) -> None:
        """Send SIGTERM to the process group and, after the grace period, SIGKILL to all of the command's processes.

        Output is still delivered. The call is shielded from cancellation, and takes at most the grace period plus a few
        seconds.
        """
        if self._command.has_processes:
            with anyio.CancelScope(shield=True):
                await self._stop()
        self.read_all()  # on a busy machine, the waits can expire before the pipes are empty
        for descriptor in list(self.pipes):
            self._close(descriptor)

    async def _stop(self) -> None:
        if not self.has_ended:
            await self._client.send_signal(self._command, signal.SIGTERM)
            with anyio.move_on_after(self._grace_s):
                await self._client.wait(self._command)
        if self._command.has_processes:
            await self._client.kill(self._command)
        await self._drain(KILLED_DRAIN_S)

    async def _drain(self, timeout_s: float) -> None:
        with anyio.move_on_after(timeout_s):
            await self._client.wait_until(self._command.id, lambda: not self.pipes)

    def read(self, descriptor: int, bytes_max: int = 0) -> bool:
        """Read one chunk of output, and return False at EOF. Raise BlockingIOError if no data is available."""
        data = os.read(descriptor, bytes_max or READ_BYTES)
        if data:
            self._on_output(self.pipes[descriptor], data)
            return True
        self._close(descriptor)
        return False

    def read_all(self) -> None:
        """Read everything that is currently buffered in the pipes, without following a process that keeps writing."""
        for descriptor in list(self.pipes):
            with suppress(BlockingIOError):
                if self.read(descriptor, fcntl.fcntl(descriptor, fcntl.F_GETPIPE_SZ)):
                    self.read(descriptor)  # detects EOF

    def _close(self, descriptor: int) -> None:
        del self.pipes[descriptor]
        self._on_pipe_closed(descriptor)
        os.close(descriptor)
        if self.has_ended:
            self._client.notify(self._command.id)
