"""Starts commands from which no process escapes: the engine's side of `coterie.sandbox.processes`.

A supervisor dies with this process, however it dies, and takes every descendant along. What kills the supervisor
itself is found by its environment: see its `tracking`.
"""

import os
import select
from pathlib import Path
from typing import Final, Protocol

import anyio
from anyio.abc import TaskStatus

from coterie.sandbox.processes.client import YOUNG_S, Exit, SupervisorClient, SupervisorLost
from coterie.sandbox.processes.connection import SupervisorSocket, memory_file, see_out, start_interpreter
from coterie.sandbox.processes.tracking import kill_orphans, new_spawner_id, tracking_prefix
from coterie.sandbox.spawner.process import OnOutput, Process, SpawnedCommand, Stream

ANSWERS_A_TURN: Final = 64
EVENTS_A_TURN: Final = 256
_LOST_MESSAGE: Final = "the process that supervises the commands is gone"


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
    """Reads the replies of one supervisor and the output of all its commands, with a single epoll instance."""

    def __init__(self, control: SupervisorSocket, grace_s: float) -> None:
        self.client = SupervisorClient(control, _LOST_MESSAGE, has_reader=True)
        self._socket = control.end
        self._grace_s = grace_s
        self._epoll = select.epoll()
        self._epoll.register(control.end, select.EPOLLIN)
        self._readers: dict[int, Process] = {}
        self._young: dict[int, Process] = {}
        """The processes whose output is not watched yet, by command id."""
        self._born = anyio.Event()
        self.was_used = False

    async def start(self, command: SpawnedCommand, on_output: OnOutput) -> Process:
        """Asks for a command to be started; `Process.wait` tells whether it could be. Raises SupervisorLost."""
        if not self.client.is_connected:
            raise SupervisorLost(_LOST_MESSAGE)
        self.was_used = True
        pipes: dict[int, Stream] = {}
        theirs: list[int] = []
        try:
            parts = _open(command, pipes, theirs)
            given = theirs if command.channel is None else [*theirs, command.channel]
            state = await self.client.spawn(parts, given, command.argv, command.env, command.cwd)
        except BaseException:  # cancelled, or out of descriptors: nothing was started, and our ends are open
            for descriptor in pipes:
                os.close(descriptor)
            raise
        finally:
            for descriptor in theirs:
                os.close(descriptor)
        process = self._young[state.id] = Process(self.client, state, pipes, on_output, self._grace_s, self._unwatch)
        self._born.set()
        return process

    async def dispatch(self) -> None:
        """Passes on what comes, until the supervisor is gone, or it is cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._watch_output)
            await self._take_events()
            tasks.cancel_scope.cancel()

    async def _watch_output(self) -> None:
        while True:
            await self._born.wait()
            self._born = anyio.Event()
            ids = set(self._young)
            await anyio.sleep(YOUNG_S)
            for id_ in ids & self._young.keys():
                self._watch(self._young.pop(id_))

    def _watch(self, process: Process) -> None:
        for descriptor in process.pipes:
            self._epoll.register(descriptor, select.EPOLLIN)
            self._readers[descriptor] = process

    def _unwatch(self, descriptor: int) -> None:
        self._readers.pop(descriptor, None)

    async def _take_events(self) -> None:
        try:
            while self.client.is_connected:
                await anyio.wait_readable(self._epoll)
                for descriptor, _ in self._epoll.poll(0, EVENTS_A_TURN):
                    if descriptor == self._socket.fileno():
                        self._take_answers()
                    elif (process := self._readers.get(descriptor)) is not None:
                        process.read(descriptor)
        finally:
            self.client.is_connected = False
            self._readers.clear()
            self._epoll.close()

    def _take_answers(self) -> None:
        for _ in range(ANSWERS_A_TURN):
            try:
                command = self.client.receive()
            except BlockingIOError:
                return
            if not self.client.is_connected:
                return
            if command is not None and command.has_ended and command.id in self._young:
                process = self._young.pop(command.id)
                process.read_all()
                self._watch(process)


def _open(command: SpawnedCommand, ours: dict[int, Stream], theirs: list[int]) -> str:
    """Opens what the command reads and writes, and says which part each of `theirs` plays (see supervisor.py)."""
    parts = ""
    if command.stdin is not None:
        theirs.append(memory_file(command.stdin))
        parts += "i"
    streams: tuple[Stream, ...] = (1,) if command.merged else (1, 2)
    for stream in streams:
        read_end, write_end = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(read_end, False)  # of our end alone
        ours[read_end] = stream
        theirs.append(write_end)
        parts += "m" if command.merged else "oe"[stream - 1]
    return parts if command.channel is None else parts + "c"


class Spawner:
    """Starts commands, many at a time, below one supervisor; a Resource of the engine.

    If a command kills the supervisor, all that runs then ends with SupervisorLost, and the next has a new one.
    """

    def __init__(self, settings: SpawnerSettings) -> None:
        self._grace_s = settings.grace_s
        self._niceness = settings.niceness
        self._is_named = settings.work_dir is not None
        self._prefix = tracking_prefix(settings.work_dir)
        self._dispatcher: Dispatcher | None = None
        self._opened = anyio.Event()

    async def run(self, *, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Serves until it is cancelled; when it returns every process that it started is dead."""
        if self._is_named:
            await kill_orphans(self._prefix)
        while True:
            await self._supervise(new_spawner_id(self._prefix), task_status)

    async def _supervise(self, name: str, task_status: TaskStatus[None]) -> None:
        pid, control = start_interpreter("supervisor", name, self._niceness)
        is_first = self._dispatcher is None
        self._dispatcher = Dispatcher(control, self._grace_s)
        self._opened.set()
        if is_first:
            task_status.started()
        try:
            await self._dispatcher.dispatch()
        finally:
            self._opened = anyio.Event()
            await see_out(pid, control)
            self._dispatcher.client.fail_commands()
        if not self._dispatcher.was_used:
            raise RuntimeError("the supervisor of the engine's processes ended before it had anything to do")

    async def start(self, command: SpawnedCommand, on_output: OnOutput) -> Process:
        """Starts a command. Raises SupervisorLost; `Process.wait` raises CannotStart."""
        if self._dispatcher is None:
            raise RuntimeError("the spawner does not run")
        if not self._opened.is_set():
            await self._opened.wait()  # for the next supervisor
        return await self._dispatcher.start(command, on_output)

    async def run_command(self, command: SpawnedCommand, on_output: OnOutput) -> Exit:
        """Runs a command to its end, its output told as it comes. When it returns nothing of it lives.

        On cancellation: SIGTERM to its process group, after the grace SIGKILL to all that it started. Raises
        CannotStart, SupervisorLost.
        """
        process = await self.start(command, on_output)
        return await process.wait()
