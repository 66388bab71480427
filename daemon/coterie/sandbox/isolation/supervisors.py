"""Starts a supervisor for each job. This is the runner's client for `coterie.sandbox.processes.fork_server`."""

import marshal
import os
import select
import socket
from collections.abc import AsyncGenerator, Sequence
from contextlib import ExitStack, asynccontextmanager
from itertools import count
from typing import Any, Final, NamedTuple

import trio

from coterie.sandbox.isolation.control_groups import ControlGroups
from coterie.sandbox.isolation.cpu_pool import CpuPool
from coterie.sandbox.isolation.isolation import Confinement, ResourceLimits
from coterie.sandbox.network.network_config import NetworkPlan
from coterie.sandbox.processes.connection import (
    SupervisorSocket,
    create_memfd,
    has_exited_abnormally,
    start_interpreter,
    stop_interpreter,
)
from coterie.sandbox.processes.tracking import kill_tracked, new_spawner_id

EXIT_S_MAX: Final = 8.0
"""The grace period for a supervisor to exit after its socket is closed.

If the supervisor must be killed, the runner waits for half of this period again.
"""
_Plan = tuple[NetworkPlan | None, ResourceLimits]
"""What a supervisor sets up before it has a job: its private network and its cgroups."""


class _Supervisor(NamedTuple):
    """A forked supervisor. `resources` owns its sockets, its cgroups and its CPUs."""

    id: int
    plan: _Plan
    fork_server: tuple[int, SupervisorSocket] | None
    connection: SupervisorSocket
    exit_socket: socket.socket
    resources: ExitStack

    def can_serve(self, plan: _Plan) -> bool:
        """Return whether this spare supervisor has `plan`, and has neither failed nor lost its fork server."""
        poll = select.poll()
        for sock in (self.connection.sock, self.exit_socket):
            poll.register(sock, select.POLLIN)
        return self.plan == plan and not poll.poll(0)


class Supervisors:
    """A factory for supervisors. They are forked from a shared fork server, so Python starts only once."""

    def __init__(self, prefix: str, niceness: int = 0, groups: ControlGroups | None = None) -> None:
        self._prefix = prefix
        self._niceness = niceness
        self._groups = groups or ControlGroups({})
        self._cpus = CpuPool()
        self._holders = 0
        self._ids = count(1)
        self._fork_server: tuple[int, SupervisorSocket] | None = None
        """The fork server's PID and the socket connected to it."""
        self._spare: _Supervisor | None = None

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
                spare, self._spare = self._spare, None
                with ExitStack() as stack:
                    if spare is not None:
                        stack.push(spare.resources)
                        spare.connection.sock.close()
                    await stop_interpreter(*fork_server)

    @asynccontextmanager
    async def open_supervisor(self, confinement: Confinement) -> AsyncGenerator[SupervisorSocket]:
        """Start a supervisor. When the context has exited, the supervisor and all its descendants are dead."""
        plan = confinement.network_plan, confinement.limits.for_cgroups()
        async with self.hold():
            if self._spare is not None and self._spare.can_serve(plan):
                supervisor, self._spare = self._spare, None
            else:
                supervisor = await self._fork(plan)
            try:
                cpus = supervisor.resources.enter_context(self._cpus.reserve(confinement.limits.cpus))
                await send_arguments(supervisor.connection, "confine", (cpus, *confinement.to_arguments()))
                yield supervisor.connection
            finally:
                await self._close(supervisor)

    async def prepare_spare(self, network: NetworkPlan | None, limits: ResourceLimits) -> None:
        """Start the next job's supervisor. Its network and cgroups take longer than all the rest of a sandbox."""
        plan = network, limits.for_cgroups()
        if self._fork_server is None or (self._spare is not None and self._spare.can_serve(plan)):
            return
        async with self.hold():
            spare = await self._fork(plan)
            previous, self._spare = self._spare, spare
            if previous is not None:
                await self._close(previous)

    async def _fork(self, plan: _Plan) -> _Supervisor:
        (network, limits), id_, name = plan, next(self._ids), new_spawner_id(self._prefix)
        with ExitStack() as stack:
            group = stack.enter_context(self._groups.create_for_job(name, limits))
            local, remote = map(stack.enter_context, socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET))
            local_exit, remote_exit = map(stack.enter_context, socket.socketpair())
            with remote, remote_exit:
                request = "supervise", id_, network, group.procs_files, group.oom_event_files
                await self._request(*request, descriptors=(remote.fileno(), remote_exit.fileno()))
            return _Supervisor(id_, plan, self._fork_server, SupervisorSocket(name, local), local_exit, stack.pop_all())

    async def _close(self, supervisor: _Supervisor) -> None:
        with supervisor.resources, trio.CancelScope(shield=True):
            supervisor.connection.sock.close()
            await self._wait_for_exit(supervisor.id, supervisor.exit_socket.fileno())
            if supervisor.fork_server is not self._fork_server or self._restart_if_killed():
                kill_tracked(supervisor.connection.name)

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


async def send_arguments(supervisor: SupervisorSocket, request: str, arguments: Any) -> None:
    """Send a request with its arguments in a file, because the paths to hide can exceed the size of a message.

    If the supervisor is lost, the next command reports that.
    """
    file = create_memfd(marshal.dumps(arguments))
    try:
        await supervisor.send_request(request, descriptors=[file])
    finally:
        os.close(file)
