"""The engine's handle to one worker process."""

import socket
from collections import deque
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import anyio

from coterie.engine.functions.messages import READ_BYTES, WorkerMessageReader, encode_body, encode_header
from coterie.engine.text_cuts import CUTS
from coterie.sandbox.spawner import Exit, LineSplitter, Process, SpawnedCommand, Spawner, Stream, SupervisorLost

START_S_MAX: Final = 30.0
LAST_LINES_MAX: Final = 50
READY_BYTES_MAX: Final = 1024


class WorkerDied(Exception):
    """The worker process exited instead of responding. `exit` is None if its supervisor was killed."""

    def __init__(self, exit_: Exit | None) -> None:
        super().__init__("" if exit_ is None else str(exit_))
        self.exit = exit_


class WorkerProcess:
    """A worker process, with its message channel and captured output."""

    def __init__(self, grace_s: float) -> None:
        self._grace_s = grace_s
        self.held: tuple[object, ...] = ()
        """The identity of the callee that it has kept for further calls."""
        self._socket: socket.socket | None = None
        self._process: Process | None = None
        self._reader = WorkerMessageReader()
        self._lines = LineSplitter(split_policy=CUTS)
        self._log: Callable[[str], None] | None = None
        self._recent_lines: deque[str] = deque(maxlen=LAST_LINES_MAX)

    @property
    def alive(self) -> bool:
        """Whether the process is running. The socket reveals an exit sooner than the supervisor does."""
        if self._socket is None or self._process is None or self._process.has_ended:
            return False
        try:
            return bool(self._socket.recv(1, socket.MSG_PEEK))
        except BlockingIOError:
            return True
        except ConnectionResetError:
            return False

    @property
    def last_lines(self) -> list[str]:
        """The most recent lines of output."""
        return list(self._recent_lines)

    async def start(self, spawner: Spawner, argv: tuple[str, ...], env: Mapping[str, str], cwd: Path) -> None:
        """Start the process and wait until it is ready. Raise CannotStart or WorkerDied."""
        self._socket, child_socket = socket.socketpair()
        self._socket.setblocking(False)
        with child_socket:
            command = SpawnedCommand(argv, env, cwd, channel=child_socket.fileno())
            try:
                self._process = await spawner.start(command, self._on_output)
            except SupervisorLost:
                raise WorkerDied(None) from None
        with anyio.fail_after(START_S_MAX):
            await self.receive(READY_BYTES_MAX)

    @contextmanager
    def redirect_output(self, log: Callable[[str], None]) -> Generator[None]:
        """Send the worker's output to `log` within this context, and flush it on exit."""
        self._lines = LineSplitter(split_policy=CUTS)
        self._recent_lines.clear()
        self._log = log
        try:
            yield
        finally:
            if self._process is not None:
                self._process.read_all()  # the worker wrote its output before responding
            for line in self._lines.finish():
                self._emit_line(line)
            self._log = None

    def _on_output(self, stream: Stream, data: bytes) -> None:
        for line in self._lines.feed(data):
            self._emit_line(line)

    def _emit_line(self, line: str) -> None:
        self._recent_lines.append(line)
        if self._log is not None:
            self._log(line)

    async def send(self, message: dict[str, Any]) -> None:
        """Send a message. Raise TypeError or ValueError if it is not JSON, or WorkerDied."""
        assert self._socket is not None
        body = encode_body(message)
        data = memoryview(encode_header(body) + body)
        while data:
            try:
                data = data[self._socket.send(data) :]
            except BlockingIOError:
                await anyio.wait_writable(self._socket)
            except (BrokenPipeError, ConnectionResetError):
                await self._raise_worker_died()

    async def receive(self, bytes_max: int) -> dict[str, Any]:
        """Return the next message. Raise WorkerDied or CannotStart."""
        assert self._socket is not None
        while (message := self._reader.next(bytes_max)) is None:
            await anyio.wait_readable(self._socket)
            try:
                data = self._socket.recv(READ_BYTES)
            except ConnectionResetError:
                data = b""
            if not data:
                await self._raise_worker_died()
            self._reader.feed(data)
        return message

    async def _raise_worker_died(self) -> None:
        assert self._process is not None
        try:
            raise WorkerDied(await self._process.wait())
        except SupervisorLost:
            raise WorkerDied(None) from None

    async def close(self) -> None:
        """Stop the process. An idle worker exits by itself; a busy one gets SIGTERM and the grace period."""
        if self._socket is not None:
            self._socket.close()
        if self._process is not None:
            await self._process.stop()
