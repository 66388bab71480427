"""Starts commands from which no process escapes: the engine's side of `coterie.sandbox.processes`.

A supervisor dies with this process, however it dies, and takes every descendant along. What kills the supervisor
itself is found by its environment: see its `tracking`.
"""

import os
import select
from typing import Final

import anyio
from anyio.abc import TaskStatus

from coterie.engine.settings import EngineSettings
from coterie.sandbox.processes.client import Answer, SupervisorSocket, memory_file, see_out, start_interpreter
from coterie.sandbox.processes.tracking import kill_orphans, new_spawner_id, tracking_prefix
from coterie.sandbox.spawner.process import CannotStart, Exit, OnOutput, Process, SpawnedCommand, Stream, SupervisorLost

ANSWERS_A_TURN: Final = 64
YOUNG_S: Final = 0.01
"""The age at which output is first watched: most commands are quick, and their output is read in one go."""
EVENTS_A_TURN: Final = 256


class SupervisorConnection:
    """Commands below one supervisor: requests out, answers and output in.

    Their pipes stand in one epoll with its socket: a turn of the loop serves all.
    """

    def __init__(self, control: SupervisorSocket, grace_s: float) -> None:
        self._control = control
        self._grace_s = grace_s
        self._epoll = select.epoll()
        self._epoll.register(control.end, select.EPOLLIN)
        self._processes: dict[int, Process] = {}
        self._readers: dict[int, Process] = {}
        self._young: set[Process] = set()
        self._born = anyio.Event()
        self._lost = False
        self.count = 0

    async def start(self, command: SpawnedCommand, on_output: OnOutput) -> Process:
        """Asks for a command to be started; `Process.wait` tells whether it could be. Raises SupervisorLost."""
        if self._lost:
            raise SupervisorLost("the process that supervises the commands is gone")
        self.count += 1
        id_ = self.count
        process = Process(id_, on_output, self._grace_s, self.request, self._unwatch)
        theirs: list[int] = []
        try:
            parts = _open(command, process.pipes, theirs)
            self._processes[id_] = process
            given = theirs if command.channel is None else [*theirs, command.channel]
            await self._control.spawn(id_, parts, given, command.argv, command.env, command.cwd)
            self._young.add(process)
            self._born.set()
        except BaseException:  # cancelled, or out of descriptors: nothing was started, and our ends are open
            self._processes.pop(id_, None)
            process.failed(CannotStart("it was cancelled"))
            await process.stop()
            raise
        finally:
            for descriptor in theirs:
                os.close(descriptor)
        return process

    async def request(self, message: tuple[str | int, ...]) -> None:
        """Sends a request. To a supervisor that is gone it is lost, which `dispatch` notices."""
        if not self._lost:
            await self._control.ask(*message)

    async def dispatch(self) -> None:
        """Passes on what comes, until the supervisor is gone, or it is cancelled. See `end`."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._watch_output)
            await self._take_events()
            tasks.cancel_scope.cancel()

    async def _watch_output(self) -> None:
        while True:
            await self._born.wait()
            self._born = anyio.Event()
            grown = self._young.copy()
            await anyio.sleep(YOUNG_S)
            for process in grown & self._young:
                self._watch(process)

    def _watch(self, process: Process) -> None:
        self._young.discard(process)
        for descriptor in process.pipes:
            self._epoll.register(descriptor, select.EPOLLIN)
            self._readers[descriptor] = process

    def _unwatch(self, descriptor: int) -> None:
        self._readers.pop(descriptor, None)

    async def _take_events(self) -> None:
        try:
            while not self._lost:
                await anyio.wait_readable(self._epoll)
                for descriptor, _ in self._epoll.poll(0, EVENTS_A_TURN):
                    if descriptor == self._control.end.fileno():
                        self._take_answers()
                    elif (process := self._readers.get(descriptor)) is not None:
                        process.read(descriptor)
        finally:
            self._lost = True
            self._readers.clear()
            self._epoll.close()

    def end(self) -> None:
        """Fails all waiting commands, since the supervisor is gone. Call it when all their processes are dead."""
        for process in self._processes.values():
            process.failed(SupervisorLost("the process that supervises the commands is gone"))
        self._processes.clear()
        self._young.clear()

    def _take_answers(self) -> None:
        for _ in range(ANSWERS_A_TURN):
            try:
                answer = self._control.take()
            except BlockingIOError:
                return
            if answer is None:
                self._lost = True
                return
            self._take(answer)

    def _take(self, answer: Answer) -> None:
        process = self._processes.get(answer[1])
        if process is None:
            return  # cancelled half-way, or the supervisor's own tidying
        match answer:
            case ("exited", _, int(status), bool(left)):
                process.exited(status, left)
                if process in self._young:
                    process.read_all()
                    self._watch(process)
            case ("failed", _, str(text)):
                process.failed(CannotStart(text))
            case ("killed", _, int()):
                process.killed()
            case _:
                raise ValueError(f"no such answer: {answer!r}")
        if process.forgotten:
            del self._processes[answer[1]]
            self._young.discard(process)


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

    def __init__(self, settings: EngineSettings) -> None:
        self._grace_s = settings.grace_s
        self._niceness = settings.niceness
        self._is_named = settings.work_dir is not None
        self._prefix = tracking_prefix(settings.work_dir)
        self._connection: SupervisorConnection | None = None
        self._opened = anyio.Event()

    async def run(self, *, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Serves until it is cancelled; when it returns every process that it started is dead."""
        if self._is_named:
            await kill_orphans(self._prefix)
        while True:
            await self._supervise(new_spawner_id(self._prefix), task_status)

    async def _supervise(self, name: str, task_status: TaskStatus[None]) -> None:
        pid, control = start_interpreter("supervisor", name, self._niceness)
        is_first = self._connection is None
        self._connection = SupervisorConnection(control, self._grace_s)
        self._opened.set()
        if is_first:
            task_status.started()
        try:
            await self._connection.dispatch()
        finally:
            self._opened = anyio.Event()
            await see_out(pid, control)
            self._connection.end()
        if self._connection.count == 0:
            raise RuntimeError("the supervisor of the engine's processes ended before it had anything to do")

    async def start(self, command: SpawnedCommand, on_output: OnOutput) -> Process:
        """Starts a command. Raises SupervisorLost; `Process.wait` raises CannotStart."""
        if self._connection is None:
            raise RuntimeError("the spawner does not run")
        if not self._opened.is_set():
            await self._opened.wait()  # for the next supervisor
        return await self._connection.start(command, on_output)

    async def run_command(self, command: SpawnedCommand, on_output: OnOutput) -> Exit:
        """Runs a command to its end, its output told as it comes. When it returns nothing of it lives.

        On cancellation: SIGTERM to its process group, after the grace SIGKILL to all that it started. Raises
        CannotStart, SupervisorLost.
        """
        process = await self.start(command, on_output)
        return await process.wait()
