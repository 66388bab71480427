"""Starts a supervisor for each job. This is the runner's client for `coterie.sandbox.processes.fork_server`."""

import socket
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

import trio

from coterie.sandbox.isolation.isolation import Confinement
from coterie.sandbox.processes.connection import SupervisorSocket, ended_badly, see_out, start_interpreter
from coterie.sandbox.processes.tracking import kill_tracked, new_spawner_id

END_S_MAX: Final = 8.0
"""How long a supervisor has to exit after its socket is closed. It is then killed and given half as long again."""


class Supervisors:
    """A factory for supervisors. They are forked from one fork server, so Python starts only once while it is held."""

    def __init__(self, prefix: str, niceness: int = 0) -> None:
        self._prefix = prefix
        self._niceness = niceness
        self._holders = 0
        self._count = 0
        self._foreman: tuple[int, SupervisorSocket] | None = None
        """The fork server's PID and the socket connected to it."""

    @asynccontextmanager
    async def held(self) -> AsyncGenerator[None]:
        """Keep the fork server running. It exits when the last holder releases it."""
        self._holders += 1
        if self._foreman is None:
            self._foreman = self._start()
        try:
            yield
        finally:
            self._holders -= 1
            if not self._holders:
                fork_server, self._foreman = self._foreman, None
                await see_out(*fork_server)

    @asynccontextmanager
    async def supervised(self, confinement: Confinement) -> AsyncGenerator[SupervisorSocket]:
        """Start a supervisor. It and all its descendants are dead once the context has exited."""
        async with self.held():
            self._count += 1
            id_, name, fork_server = self._count, new_spawner_id(self._prefix), self._foreman
            local_socket, remote_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            exit_socket, remote_exit_socket = socket.socketpair()
            with exit_socket:
                try:
                    with local_socket:
                        with remote_socket, remote_exit_socket:
                            descriptors = (remote_socket.fileno(), remote_exit_socket.fileno())
                            await self._ask("supervise", id_, confinement.arguments(), descriptors=descriptors)
                        yield SupervisorSocket(name, local_socket)
                finally:
                    with trio.CancelScope(shield=True):
                        await self._see_out(id_, exit_socket.fileno())
                        if fork_server is not self._foreman or self._is_lost():
                            kill_tracked(name)

    async def _see_out(self, id_: int, exit_descriptor: int) -> None:
        """Wait until the fork server closes the exit socket. Have the supervisor killed if that takes too long."""
        for wait_s in (END_S_MAX, END_S_MAX / 2):
            with trio.move_on_after(wait_s):
                await trio.lowlevel.wait_readable(exit_descriptor)
                return
            await self._ask("kill", id_)

    async def _ask(self, *request: Any, descriptors: Sequence[int] = ()) -> None:
        while self._foreman is not None:
            if await self._foreman[1].ask(*request, descriptors=descriptors):
                return
            if not self._is_lost():
                raise RuntimeError("the fork server exited unexpectedly")
        raise RuntimeError("the fork server is not running because it has no holders")

    def _is_lost(self) -> bool:
        """Restart the fork server if it was killed, and return whether it was."""
        if self._foreman is None or not ended_badly(self._foreman[0]):
            return False
        self._foreman[1].end.close()
        self._foreman = self._start()
        return True

    def _start(self) -> tuple[int, SupervisorSocket]:
        return start_interpreter("foreman", new_spawner_id(self._prefix), self._niceness)
