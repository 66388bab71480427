"""Starts a supervisor for each job. This is the runner's client for `coterie.sandbox.processes.fork_server`."""

import marshal
import socket
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from typing import Any, BinaryIO, Final

import trio

from coterie.sandbox.isolation.isolation import Confinement
from coterie.sandbox.processes.connection import (
    SupervisorSocket,
    create_memfd,
    has_exited_abnormally,
    start_interpreter,
    stop_interpreter,
)
from coterie.sandbox.processes.network_config import NetworkPlan
from coterie.sandbox.processes.tracking import kill_tracked, new_spawner_id

EXIT_S_MAX: Final = 8.0
"""The grace period for a supervisor to exit after its socket is closed.

If the supervisor must be killed, the runner waits for half of this period again.
"""


class Supervisors:
    """A factory for supervisors. They are forked from a shared fork server, so Python starts only once."""

    def __init__(self, prefix: str, niceness: int = 0) -> None:
        self._prefix = prefix
        self._niceness = niceness
        self._holders = 0
        self._count = 0
        self._fork_server: tuple[int, SupervisorSocket] | None = None
        """The fork server's PID and the socket connected to it."""

    @asynccontextmanager
    async def hold(self) -> AsyncGenerator[None]:
        """Keep the fork server running. It exits when the last holder releases it."""
        self._holders += 1
        if self._fork_server is None:
            self._fork_server = self._start()
        try:
            yield
        finally:
            self._holders -= 1
            if not self._holders:
                fork_server, self._fork_server = self._fork_server, None
                await stop_interpreter(*fork_server)

    @asynccontextmanager
    async def open_supervisor(self, confinement: Confinement) -> AsyncGenerator[SupervisorSocket]:
        """Start a supervisor. When the context has exited, the supervisor and all its descendants are dead."""
        async with self.hold():
            self._count += 1
            id_, name, fork_server = self._count, new_spawner_id(self._prefix), self._fork_server
            local_socket, remote_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            exit_socket, remote_exit_socket = socket.socketpair()
            with exit_socket:
                try:
                    with local_socket:
                        with remote_socket, remote_exit_socket, open_arguments(confinement.to_arguments()) as file:
                            descriptors = (remote_socket.fileno(), file.fileno(), remote_exit_socket.fileno())
                            await self._request("supervise", id_, confinement.network_plan, descriptors=descriptors)
                        yield SupervisorSocket(name, local_socket)
                finally:
                    with trio.CancelScope(shield=True):
                        await self._wait_for_exit(id_, exit_socket.fileno())
                        if fork_server is not self._fork_server or self._restart_if_killed():
                            kill_tracked(name)

    async def prepare_network(self, plan: NetworkPlan | None) -> None:
        """Have a private network set up for the next supervisor. That takes longer than all the rest of a sandbox."""
        if plan is not None and self._fork_server is not None:
            await self._request("prepare", plan)

    async def _wait_for_exit(self, id_: int, exit_descriptor: int) -> None:
        """Wait until the fork server closes the exit socket. Have the supervisor killed if that takes too long."""
        for wait_s in (EXIT_S_MAX, EXIT_S_MAX / 2):
            with trio.move_on_after(wait_s):
                await trio.lowlevel.wait_readable(exit_descriptor)
                return
            await self._request("kill", id_)

    async def _request(self, *request: Any, descriptors: Sequence[int] = ()) -> None:
        while self._fork_server is not None:
            if await self._fork_server[1].send_request(*request, descriptors=descriptors):
                return
            if not self._restart_if_killed():
                raise RuntimeError("the fork server exited unexpectedly")
        raise RuntimeError("the fork server is not running because it has no holders")

    def _restart_if_killed(self) -> bool:
        """Restart the fork server if it was killed, and return whether it was."""
        if self._fork_server is None or not has_exited_abnormally(self._fork_server[0]):
            return False
        self._fork_server[1].sock.close()
        self._fork_server = self._start()
        return True

    def _start(self) -> tuple[int, SupervisorSocket]:
        return start_interpreter("fork_server", new_spawner_id(self._prefix), self._niceness)


def open_arguments(arguments: Any) -> BinaryIO:
    """Return a file with the arguments of a request. The paths to hide can exceed the size of a message."""
    return open(create_memfd(marshal.dumps(arguments)), "rb")
