"""The client of a supervisor, shared by the engine and the runner: starts, signals, kills and tracks commands.

Callers read the output of their commands and choose the signals that cancel them. `supervisor.py` defines the protocol.
"""

import os
import signal
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.sandbox.processes.connection import SupervisorReply, SupervisorSocket
from coterie.sandbox.processes.event_loop import create_event, move_on_after, wait_readable
from coterie.sandbox.processes.process_table import UNKNOWN
from coterie.sandbox.processes.supervisor import ALL, KILL_S_MAX
from coterie.sandbox.processes.tracking import kill_tracked

if TYPE_CHECKING:
    import anyio
    import trio

STEP_NICENESS: Final = 10
"""The nice(2) increment for steps. Their lower priority lets the daemon send its heartbeats on time."""
KILL_REPLY_S_MAX: Final = 2 * KILL_S_MAX
"""The timeout for the reply to a kill request. The supervisor stops trying to kill after half of this time."""
KILLED_DRAIN_S: Final = 0.2
"""The timeout for reading the output of killed processes, which is already in the pipe."""
FIRST_READ_DELAY_S: Final = 0.01
"""The delay before a command's output is first read. Most commands exit sooner, and then one read is enough."""


@dataclass(frozen=True, slots=True)
class Exit:
    """A command's exit status. `code` is None if a signal terminated it."""

    code: int | None
    signal: int | None = None

    @classmethod
    def from_wait_status(cls, status: int) -> "Exit":
        """Convert a status from waitpid(2)."""
        code = os.waitstatus_to_exitcode(status)
        return cls(code) if code >= 0 else cls(None, -code)

    @property
    def ok(self) -> bool:
        """True if the command succeeded."""
        return self.code == 0

    @property
    def returncode(self) -> int:
        """The exit code, or the negated signal number, like `subprocess.Popen.returncode`."""
        return -(self.signal or 0) if self.code is None else self.code

    def __str__(self) -> str:
        if self.signal is None:
            return f"exit code {self.code}"
        try:
            return f"signal {self.signal} ({signal.Signals(self.signal).name})"
        except ValueError:  # real-time signals have no names
            return f"signal {self.signal}"


class CannotStart(Exception):
    """The command could not be started, for example because its program or working directory does not exist."""


class SupervisorLost(Exception):
    """The supervisor was killed. The processes that it supervised have been killed too."""


@dataclass(frozen=True, slots=True)
class Suspended:
    """Stopped processes. A write through memory need not update the times of their `mapped_files`."""

    mapped_files: frozenset[int] | None
    """The inodes, or None if any file may be mapped."""

    def may_have_mapped(self, inode: int) -> bool:
        return self.mapped_files is None or inode in self.mapped_files


@dataclass(slots=True)
class Command:
    """The state of one command, as its supervisor has reported it so far."""

    id: int
    exit: Exit | None = None
    error: CannotStart | SupervisorLost | None = None
    has_leftovers: bool = False
    """True if its main process has exited and other processes that it started are still running."""
    exceeded_limit: str | None = None
    """The description of the limit that the job exceeded while this command was running."""
    is_being_killed: bool = False
    killed_count: int = 0
    suspended: Suspended | None = None
    is_session_alive: bool = False

    @property
    def has_ended(self) -> bool:
        """True if its main process has exited or could not be started."""
        return self.exit is not None or self.error is not None

    @property
    def has_processes(self) -> bool:
        """True if its main process, or any process that it started, may still be running."""
        return not self.has_ended or self.has_leftovers

    def get_exit(self) -> Exit:
        """Return the exit status. Raise CannotStart or SupervisorLost if there is none."""
        if self.exit is None:
            raise self.error or SupervisorLost("a process could not be killed")
        return self.exit


class SupervisorClient:
    """Tracks the commands of one supervisor. Any number of tasks may use it concurrently.

    By default, replies are read on demand by one of the waiting tasks. With `has_reader`, the owner instead calls
    `receive` whenever the socket is readable, and `fail_commands` after the supervisor has exited.
    `lost_message` is the text of the SupervisorLost errors.
    """

    def __init__(self, connection: SupervisorSocket, lost_message: str, *, has_reader: bool = False) -> None:
        self._connection = connection
        self._lost_message = lost_message
        self._has_reader = has_reader
        self._ids = count(1)
        self._commands: dict[int, Command] = {}
        self._wakeups: dict[int, trio.Event | anyio.Event] = {}
        self._pending_limit_kills = 0
        self._had_leftovers = False
        self._has_failed = False
        self._cpu_ms = self._peak_memory = 0
        self.is_connected = True
        self.sandbox_error: str | None = None
        """The reason why the supervisor could not enter its sandbox. It exits in that case."""

    async def spawn(
        self, roles: str, descriptors: Sequence[int], argv: Sequence[str], env: Mapping[str, str], cwd: Path
    ) -> Command:
        """Request a new command. `roles` has one letter per descriptor. If the call is cancelled, nothing starts."""
        id_ = next(self._ids)
        if self.is_connected:
            await self._connection.spawn(id_, roles, descriptors, argv, env, cwd)
        return self._track(Command(id_))

    async def send_signal(self, command: Command, number: signal.Signals) -> None:
        """Send a signal to a command's process group."""
        await self._request("signal", command.id, int(number))

    async def terminate(self, command: Command) -> None:
        """Send one SIGTERM to each process in a command's session."""
        await self._request("terminate", command.id)

    async def is_session_alive(self, command: Command) -> bool:
        id_ = next(self._ids)
        await self._request("probe", id_, command.id)
        request = self._track(Command(id_))
        await self.wait(request)
        return request.is_session_alive

    async def kill(self, command: Command) -> int:
        """Kill all of a command's processes and return their number. Give up on processes stuck in the kernel."""
        command.is_being_killed = True
        self._track(command)
        try:
            await self._request("kill", command.id)
            with move_on_after(KILL_REPLY_S_MAX):
                await self.wait_until(command.id, lambda: not command.is_being_killed)
        finally:
            command.is_being_killed = command.has_leftovers = False
            self._release(command)
        return command.killed_count

    async def kill_leftovers(self) -> int:
        """If any command has left a process running, kill all processes. Return the number killed."""
        return await self.kill(Command(ALL, Exit(0))) if self._had_leftovers else 0

    async def open_port(self, port: int, job_port: int) -> None:
        """Forward `job_port` in the job's network to `port` on the host's loopback. Raise CannotStart on failure.

        A lost supervisor is not an error here: the next command reports it.
        """
        id_ = next(self._ids)
        await self._request("open", id_, port, job_port)
        request = self._track(Command(id_))
        await self.wait(request)
        if isinstance(request.error, CannotStart):
            raise CannotStart(f"cannot open port {job_port} in the job's network: {request.error}")

    async def advance_suspension(self) -> Suspended | None:
        """Stop more processes, and return None unless all are stopped now. Raise SupervisorLost."""
        id_ = next(self._ids)
        await self._request("suspend", id_)
        request = self._track(Command(id_))
        await self.wait(request)
        if request.error is not None:
            raise request.error
        return request.suspended

    async def resume(self) -> None:
        await self._request("resume")

    async def wait(self, command: Command) -> None:
        """Wait until a command has exited or failed to start."""
        await self.wait_until(command.id, lambda: command.has_ended)

    async def wait_for_limit_kills(self) -> None:
        """Wait until the supervisor has killed the processes that exceeded a limit."""
        with move_on_after(KILL_REPLY_S_MAX):
            await self.wait_until(ALL, lambda: not self._pending_limit_kills)

    async def wait_until(self, id_: int, condition: Callable[[], bool]) -> None:
        """Wait for a condition, which is checked after each reply about that command and after `notify`."""
        while not condition():
            if not self._has_reader:
                await self._read_reply()
                continue
            if id_ not in self._wakeups:
                self._wakeups[id_] = create_event()
            await self._wakeups[id_].wait()

    def take_usage(self) -> tuple[int, int]:
        """Return the CPU time in milliseconds and the peak memory in bytes that were reported since the last call."""
        usage = self._cpu_ms, self._peak_memory
        self._cpu_ms = self._peak_memory = 0
        return usage

    def notify(self, id_: int) -> None:
        """Wake the tasks that are waiting on a command so that they recheck their conditions."""
        if (wakeup := self._wakeups.pop(id_, None)) is not None:
            wakeup.set()

    def receive(self) -> Command | None:
        """Handle one reply and return the command that it updated. Raise BlockingIOError if there is no reply."""
        reply = self._connection.receive_reply()
        if reply is None:
            self.is_connected = False
            return None
        command = self._apply(reply)
        self.notify(reply[1])
        return command

    def fail_commands(self) -> None:
        """Fail all current and future commands with SupervisorLost. Their processes must already be dead."""
        self._has_failed = True
        self._pending_limit_kills = 0
        for command in self._commands.values():
            self._fail(command)
        self._commands.clear()
        self._notify_all()

    async def _request(self, *request: str | int) -> None:
        if self.is_connected:
            await self._connection.send_request(*request)

    async def _read_reply(self) -> None:
        """Read one reply on behalf of all waiting tasks, then wake them so that another one can take over."""
        self._has_reader = True
        try:
            while True:
                try:
                    self.receive()
                    break
                except BlockingIOError:
                    await wait_readable(self._connection.sock.fileno())
            if not self.is_connected:
                kill_tracked(self._connection.name)
                self.fail_commands()
        finally:
            self._has_reader = False
            self._notify_all()

    def _apply(self, reply: SupervisorReply) -> Command | None:
        match reply:
            case ("limited", _, str(limit)):
                self._pending_limit_kills += 1
                for running in self._commands.values():
                    if not running.has_ended:
                        running.exceeded_limit = limit
            case ("used", _, int(cpu_ms), int(peak_memory)):
                self._cpu_ms, self._peak_memory = self._cpu_ms + cpu_ms, max(self._peak_memory, peak_memory)
            case ("killed", id_, _) if id_ == ALL and self._pending_limit_kills:
                self._pending_limit_kills -= 1
            case ("failed", id_, str(reason)) if id_ == UNKNOWN:
                self.sandbox_error = reason
            case _:
                # The supervisor also reports kills that were not requested. These match no command.
                if (command := self._commands.get(reply[1])) is not None:
                    self._update(command, reply)
                return command
        return None

    def _update(self, command: Command, reply: SupervisorReply) -> None:
        match reply:
            case ("exited", _, int(status), bool(has_leftovers)):
                command.exit = Exit.from_wait_status(status)
                command.has_leftovers = has_leftovers
                self._had_leftovers |= has_leftovers
            case ("opened" | "suspending", _):
                command.exit = Exit(0)
            case ("probed", _, bool(has_processes)):
                command.exit = Exit(0)
                command.is_session_alive = has_processes
            case ("suspended", _, mapped_files):
                command.exit = Exit(0)
                command.suspended = Suspended(mapped_files)
            case ("failed", _, str(reason)):
                command.error = CannotStart(reason)
            case ("killed", _, int(killed_count)):
                command.is_being_killed = False
                command.killed_count = killed_count
            case _:
                raise ValueError(f"unexpected reply from the supervisor: {reply!r}")
        self._release(command)

    def _track(self, command: Command) -> Command:
        if self._has_failed:
            self._fail(command)
        else:
            self._commands[command.id] = command
        return command

    def _release(self, command: Command) -> None:
        """Stop tracking a command if no more replies about it are expected."""
        if not command.has_processes and not command.is_being_killed:
            self._commands.pop(command.id, None)

    def _fail(self, command: Command) -> None:
        command.error = command.error or SupervisorLost(self._lost_message)
        command.is_being_killed = command.has_leftovers = False

    def _notify_all(self) -> None:
        for id_ in list(self._wakeups):
            self.notify(id_)
