"""Starts commands under a supervisor. This is the engine's client for `coterie.sandbox.processes`.

When this process dies for any reason, the supervisor kills all its descendants and exits. If the supervisor itself is
killed, the processes are found through their environment; see `coterie.sandbox.processes.tracking`.
"""

import os
import select
from collections.abc import Callable
from pathlib import Path
from typing import Final, Protocol

import anyio
from anyio.abc import TaskStatus

from coterie.sandbox.processes.client import FIRST_READ_DELAY_S, Exit, SupervisorClient, SupervisorLost
from coterie.sandbox.processes.connection import (
    SupervisorSocket,
    create_memfd,
    start_interpreter,
    stop_interpreter,
)
from coterie.sandbox.processes.tracking import kill_orphans, make_tracking_prefix, new_spawner_id
from coterie.sandbox.spawner.process import OnOutput, Process, SpawnedCommand, Stream

REPLIES_PER_ITERATION: Final = 64
EVENTS_PER_ITERATION: Final = 256
_LOST_MESSAGE: Final = "the supervisor process exited unexpectedly"


class SpawnerSettings(Protocol):
    """The engine settings that a spawner reads."""

    @property
    def grace_s(self) -> float:
        """The time between SIGTERM and SIGKILL."""
        ...

    @property
    def niceness(self) -> int:
        """The niceness of commands, relative to this process."""
        ...

    @property
    def work_dir(self) -> Path | None:
        """The directory that identifies the engine across restarts, so that its orphans can be found."""
        ...


class Dispatcher:
    """A dispatcher for one supervisor's replies and the output of all its commands, using a single epoll instance."""

    def __init__(self, control: SupervisorSocket, grace_s: float) -> None:
        self.client = SupervisorClient(control, _LOST_MESSAGE, has_reader=True)
        self._socket = control.sock
        self._grace_s = grace_s
        self._epoll = select.epoll()
        self._epoll.register(control.sock, select.EPOLLIN)
        self._readers: dict[int, Process] = {}
        self._unwatched: dict[int, Process] = {}
        """The processes whose output is not being polled yet, by command ID."""
        self._process_started = anyio.Event()
        self.was_used = False

    async def start(self, command: SpawnedCommand, on_output: OnOutput) -> Process:
        """Request that a command be started. Raise SupervisorLost if the supervisor has exited.

        A failure to start the command is reported later, by `Process.wait`.
        """
        if not self.client.is_connected:
            raise SupervisorLost(_LOST_MESSAGE)
        self.was_used = True
        pipes: dict[int, Stream] = {}
        child_descriptors: list[int] = []
        try:
            roles = _open_streams(command, pipes, child_descriptors)
            descriptors = child_descriptors if command.channel is None else [*child_descriptors, command.channel]
            state = await self.client.spawn(roles, descriptors, command.argv, command.env, command.cwd)
        except BaseException:  # cancelled or out of descriptors: nothing started, so close the read ends
            for descriptor in pipes:
                os.close(descriptor)
            raise
        finally:
            for descriptor in child_descriptors:
                os.close(descriptor)
        process = self._unwatched[state.id] = Process(
            self.client, state, pipes, on_output, self._grace_s, self._unwatch
        )
        self._process_started.set()
        return process

    async def dispatch(self) -> None:
        """Dispatch replies and output until the supervisor exits or the task is cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._watch_output)
            await self._handle_events()
            tasks.cancel_scope.cancel()

    async def _watch_output(self) -> None:
        while True:
            await self._process_started.wait()
            self._process_started = anyio.Event()
            ids = set(self._unwatched)
            await anyio.sleep(FIRST_READ_DELAY_S)
            for id_ in ids & self._unwatched.keys():
                self._watch(self._unwatched.pop(id_))

    def _watch(self, process: Process) -> None:
        for descriptor in process.pipes:
            self._epoll.register(descriptor, select.EPOLLIN)
            self._readers[descriptor] = process

    def _unwatch(self, descriptor: int) -> None:
        self._readers.pop(descriptor, None)

    async def _handle_events(self) -> None:
        try:
            while self.client.is_connected:
                await anyio.wait_readable(self._epoll)
                for descriptor, _ in self._epoll.poll(0, EVENTS_PER_ITERATION):
                    if descriptor == self._socket.fileno():
                        self._handle_replies()
                    elif (process := self._readers.get(descriptor)) is not None:
                        process.read(descriptor)
        finally:
            self.client.is_connected = False
            self._readers.clear()
            self._epoll.close()

    def _handle_replies(self) -> None:
        for _ in range(REPLIES_PER_ITERATION):
            try:
                command = self.client.receive()
            except BlockingIOError:
                return
            if not self.client.is_connected:
                return
            if command is not None and command.has_ended and command.id in self._unwatched:
                process = self._unwatched.pop(command.id)
                process.read_all()
                self._watch(process)


def _open_streams(command: SpawnedCommand, pipes: dict[int, Stream], child_descriptors: list[int]) -> str:
    """Open the command's streams, and return the role of each of `child_descriptors` (see supervisor.py)."""
    roles = ""
    if command.stdin is not None:
        child_descriptors.append(create_memfd(command.stdin))
        roles += "i"
    streams: tuple[Stream, ...] = (1,) if command.merged else (1, 2)
    for stream in streams:
        read_end, write_end = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(read_end, False)  # affects only the read end
        pipes[read_end] = stream
        child_descriptors.append(write_end)
        roles += "m" if command.merged else "oe"[stream - 1]
    return roles if command.channel is None else roles + "c"


class Spawner:
    """An engine Resource that runs concurrent commands under one supervisor.

    If a command kills the supervisor, all running commands fail with SupervisorLost, and a new supervisor is started
    for later ones. Commands inherit the namespaces of the thread in which `start` starts it.
    """

    def __init__(
        self,
        settings: SpawnerSettings,
        start: Callable[[str, str, int], tuple[int, SupervisorSocket]] | None = None,
    ) -> None:
        self._start_interpreter = start or start_interpreter
        self._grace_s = settings.grace_s
        self._niceness = settings.niceness
        self._has_work_dir = settings.work_dir is not None
        self._prefix = make_tracking_prefix(settings.work_dir)
        self._dispatcher: Dispatcher | None = None
        self._ready = anyio.Event()

    async def run(self, *, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled. All started processes are dead by the time this returns."""
        if self._has_work_dir:
            await kill_orphans(self._prefix)
        while True:
            await self._supervise(new_spawner_id(self._prefix), task_status)

    async def _supervise(self, name: str, task_status: TaskStatus[None]) -> None:
        pid, control = self._start_interpreter("supervisor", name, self._niceness)
        is_first = self._dispatcher is None
        self._dispatcher = Dispatcher(control, self._grace_s)
        self._ready.set()
        if is_first:
            task_status.started()
        try:
            await self._dispatcher.dispatch()
        finally:
            self._ready = anyio.Event()
            await stop_interpreter(pid, control)
            self._dispatcher.client.fail_commands()
        if not self._dispatcher.was_used:
            raise RuntimeError("the engine's supervisor process exited before it received any command")

    async def start(self, command: SpawnedCommand, on_output: OnOutput) -> Process:
        """Start a command. Raise SupervisorLost if the supervisor has exited.

        If the command cannot be started, `Process.wait` raises CannotStart.
        """
        if self._dispatcher is None:
            raise RuntimeError("the spawner is not running")
        if not self._ready.is_set():
            await self._ready.wait()  # wait for the replacement supervisor
        return await self._dispatcher.start(command, on_output)

    async def run_command(self, command: SpawnedCommand, on_output: OnOutput) -> Exit:
        """Run a command to completion, streaming its output. None of its processes survives the call.

        On cancellation, send SIGTERM to its process group and, after the grace period, SIGKILL to all its processes.
        Raise CannotStart or SupervisorLost.
        """
        process = await self.start(command, on_output)
        return await process.wait()
