"""An interactive shell in a paused job. It outlives its clients, which can detach and reattach."""

from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Final
from uuid import uuid4

import trio

from coterie.formats.debug_protocol import (
    DATA_BYTES_MAX,
    Data,
    DebugChannel,
    Exited,
    OpenShell,
    Resize,
    SessionEnded,
    ShellOpened,
    build_unexpected_error,
)
from coterie.sandbox.isolation.command_streams import Endpoint, TerminalRequest
from coterie.sandbox.isolation.job_processes import StandardStreams
from coterie_protocols.errors import UserError

HISTORY_BYTES_MAX: Final = 1024 * 1024
"""How much output is kept for a client that reconnects."""
REPLAY_BYTES_MAX: Final = 16 * 1024
"""How much earlier output a new client gets."""
UNSENT_BYTES_MAX: Final = 64 * 1024
"""How far the shell may run ahead of an attached client. A low limit makes Ctrl-C stop a flood of output quickly."""


class ShellSession:
    """A shell and its recent output. `result` is set once the shell has exited or failed to start."""

    def __init__(self) -> None:
        self.id = uuid4().hex
        self.result: Exited | UserError | None = None
        self._terminal: Endpoint | None = None
        self._history = bytearray()
        self._end = self._sent = 0
        self._client: trio.CancelScope | None = None
        self._changed = trio.Event()

    async def run(self, request: OpenShell, run_shell: Callable[[str, StandardStreams], Awaitable[Exited]]) -> None:
        """Run the shell until it exits. On cancellation, it receives SIGHUP."""
        exited = trio.Event()
        result: Exited | UserError
        with closing(TerminalRequest(request.rows, request.columns)) as terminal_request:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._record_output, terminal_request, exited)
                try:
                    result = await run_shell(request.term, terminal_request.streams)
                except UserError as error:
                    result = error
                terminal_request.streams.close()
                exited.set()
                if self._terminal is not None:
                    self._terminal.stop_waiting()
        self.result = result
        self._notify()

    async def _record_output(self, request: TerminalRequest, exited: trio.Event) -> None:
        if (terminal := await request.receive()) is None:
            return
        self._terminal = terminal
        self._notify()
        if exited.is_set():
            terminal.stop_waiting()
        with closing(terminal):
            while data := await terminal.read():
                self._history += data
                del self._history[:-HISTORY_BYTES_MAX]
                self._end += len(data)
                self._notify()
                await self._wait_until(lambda: self._client is None or self._end - self._sent <= UNSENT_BYTES_MAX)
            await exited.wait()  # closing the terminal any earlier would turn the shell's exit into a hangup

    async def attach(self, channel: DebugChannel, request: OpenShell) -> Exited:
        """Serve a client until the shell exits. Raise SessionEnded if another client attaches, or UserError."""
        if self._client is not None:
            self._client.cancel()
        with trio.CancelScope() as client:
            self._client = client
            offset = request.offset if request.session == self.id else self._end - REPLAY_BYTES_MAX
            self._sent = min(max(offset, self._end - len(self._history)), self._end)
            self._notify()
            try:
                await channel.send(ShellOpened(self.id, self._sent))
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._forward_input, channel, request)
                    await self._forward_output(channel)
                    nursery.cancel_scope.cancel()
            finally:
                if self._client is client:
                    self._client = None
                    self._notify()
        if client.cancel_called or self.result is None:
            raise SessionEnded("another client has attached to the shell")
        if isinstance(self.result, UserError):
            raise self.result
        return self.result

    async def _forward_output(self, channel: DebugChannel) -> None:
        while True:
            await self._wait_until(lambda: self._sent < self._end or self.result is not None)
            if self._sent == self._end:
                return
            start = len(self._history) - (self._end - self._sent)
            data = bytes(self._history[start : start + DATA_BYTES_MAX])
            self._sent += len(data)
            self._notify()
            await channel.send(Data(data))

    async def _forward_input(self, channel: DebugChannel, request: OpenShell) -> None:
        while self._terminal is None:
            await self._changed.wait()
        self._terminal.resize(request.rows, request.columns)
        while True:
            match frame := await channel.receive():
                case Data(content):
                    await self._terminal.write(content)
                case Resize(rows, columns):
                    self._terminal.resize(rows, columns)
                case _:
                    raise build_unexpected_error(frame)

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        while not condition():
            await self._changed.wait()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
