"""Runs a job's commands under a dedicated supervisor, so that no process outlives the job."""

import os
import signal
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from coterie.sandbox.isolation.isolation import NOT_CONFINED, Confinement, NotConfined
from coterie.sandbox.isolation.supervisors import Supervisors, send_arguments
from coterie.sandbox.kill_switch import KillSwitch
from coterie.sandbox.output_reader import OutputListener, OutputReader
from coterie.sandbox.processes.client import (
    FIRST_READ_DELAY_S,
    KILLED_DRAIN_S,
    CannotStart,
    Command,
    Exit,
    SupervisorClient,
    SupervisorLost,
    Suspended,
)
from coterie.sandbox.processes.connection import SupervisorSocket
from coterie_protocols.errors import TryLater

__all__ = [
    "CannotStart",
    "Exit",
    "Grace",
    "JobCommand",
    "JobProcesses",
    "LimitExceeded",
    "StandardStreams",
    "SupervisorLost",
    "job_processes",
]

SUSPEND_S_MAX: Final = 10.0
SUSPEND_POLL_S: Final = 0.001
SESSION_POLL_S: Final = 0.05
HANGUP_GRACE_S: Final = 1.0
"""How long a user's command has to exit after SIGHUP. It is short, because the job is waiting to continue."""


@dataclass(frozen=True, slots=True)
class Grace:
    """The grace period after each signal that stops a step, in seconds, as in GitHub's runner.

    `drain_s` is how long a step waits, after its process has exited, for other processes to close its output pipe.
    GitHub waits 5 s.
    """

    interrupt_s: float = 7.5
    terminate_s: float = 2.5
    drain_s: float = 1.0


@dataclass(frozen=True, slots=True)
class JobCommand:
    """A command to start. `argv[0]` is a path, and `env` is the complete environment: nothing is inherited.

    `send_signal` is for a command that proxies a process in a container and does not forward signals to it.
    """

    argv: tuple[str, ...]
    env: Mapping[str, str]
    cwd: Path
    send_signal: Callable[[signal.Signals], Awaitable[None]] | None = None


@dataclass(frozen=True, slots=True)
class StandardStreams:
    """The descriptors of a command that a user interacts with. `supervisor.py` defines the letters of `roles`."""

    roles: str
    descriptors: list[int]

    @property
    def is_terminal(self) -> bool:
        return self.roles == "t"

    def close(self) -> None:
        while self.descriptors:
            os.close(self.descriptors.pop())


def open_pipe() -> tuple[int, int]:
    """Return the ends of a pipe that any user of a job can open again, as /dev/stdout for example."""
    read_end, write_end = os.pipe()
    os.fchmod(read_end, 0o666)
    return read_end, write_end


CommandOutput = Callable[[str], None] | OutputListener | StandardStreams


@asynccontextmanager
async def job_processes(
    supervisors: Supervisors,
    grace: Grace,
    confinement: Confinement = NOT_CONFINED,
    kill_switch: KillSwitch | None = None,
) -> AsyncGenerator["JobProcesses"]:
    """Start a supervisor for one job. All of the job's processes are killed when the context exits."""
    async with trio.open_nursery() as readers:
        async with supervisors.open_supervisor(confinement) as supervisor:
            processes = JobProcesses(supervisor, readers, grace, kill_switch or KillSwitch())
            try:
                yield processes
            finally:
                with trio.CancelScope(shield=True):
                    await processes.kill_all()
        # A pipe reaches EOF as soon as its last writer dies. Only an unkillable process can hold it open.
        readers.cancel_scope.deadline = trio.current_time() + KILLED_DRAIN_S


class LimitExceeded(Exception):
    """The job exceeded a resource limit, and all its processes were killed."""


class JobProcesses:
    """The processes of one job. Commands can run concurrently, and background processes run until the job ends."""

    def __init__(
        self, supervisor: SupervisorSocket, readers: trio.Nursery, grace: Grace, kill_switch: KillSwitch
    ) -> None:
        self._client = SupervisorClient(supervisor, "a step killed the job's supervisor process")
        self._supervisor = supervisor
        self._readers = readers
        self._grace = grace
        self.kill_switch = kill_switch
        self._suspension = trio.Lock()
        self.orphans_killed = 0
        self.orderly_grace_s: float | None = None
        """If it is set, a step is stopped with one SIGTERM, and all processes of its session have this long to exit."""
        self._orderly_stops: list[trio.Event] = []
        self._has_missed_grace = False

    async def send_paths(self, final: Confinement) -> None:
        """Complete a sandbox that `awaits_paths`."""
        await send_arguments(self._supervisor, "paths", (final.shown, final.aliases, final.devices, final.token_files))

    async def run(self, command: JobCommand, listener: CommandOutput) -> Exit:
        """Run a command to completion, passing each line of its interleaved stdout and stderr to `listener`.

        On cancellation, send SIGINT and then SIGTERM to its process group, and finally SIGKILL to its whole process
        tree, with the grace periods in between. Output from background processes is still delivered after the command
        exits. Raise CannotStart, NotConfined or SupervisorLost.

        A command that gets StandardStreams instead is stopped with SIGHUP and then SIGKILL.
        """
        if isinstance(listener, StandardStreams):
            state = await self._run_with_streams(command, listener)
        else:
            state = await self._run_with_listener(command, listener)
        if state.exceeded_limit is not None:
            await self._client.wait_for_limit_kills()  # otherwise the next command would be killed too
            raise LimitExceeded(state.exceeded_limit)
        if self._client.sandbox_error is not None:
            raise NotConfined(self._client.sandbox_error)
        return state.get_exit()

    @asynccontextmanager
    async def suspend(self) -> AsyncGenerator[Suspended]:
        """Keep all processes stopped, and start no new ones, within the block. Raise TryLater or SupervisorLost."""
        async with self._suspension:
            try:
                yield await self._stop_all()
            finally:
                with trio.CancelScope(shield=True):
                    await self._client.resume()

    async def _stop_all(self) -> Suspended:
        deadline = trio.current_time() + SUSPEND_S_MAX
        while trio.current_time() < deadline:
            if suspended := await self._client.advance_suspension():
                return suspended
            await trio.sleep(SUSPEND_POLL_S)
        raise TryLater(
            f"a process of the job did not stop within {SUSPEND_S_MAX:g} s",
            "it may be waiting for a slow disk, or belong to another user",
        )

    async def _spawn(self, roles: str, descriptors: list[int], command: JobCommand) -> Command:
        async with self._suspension:
            return await self._client.spawn(roles, descriptors, command.argv, command.env, command.cwd)

    async def _run_with_streams(self, command: JobCommand, streams: StandardStreams) -> Command:
        state = await self._spawn(streams.roles, streams.descriptors, command)
        streams.close()
        try:
            await self._client.wait(state)
        finally:
            if not state.has_ended:
                with trio.CancelScope(shield=True):
                    await self._terminate(state, command, {signal.SIGHUP: HANGUP_GRACE_S})
        return state

    async def _run_with_listener(
        self, command: JobCommand, listener: Callable[[str], None] | OutputListener
    ) -> Command:
        read_end, write_end = open_pipe()
        output = OutputReader(read_end, listener if isinstance(listener, OutputListener) else OutputListener(listener))
        state: Command | None = None
        try:
            try:
                state = await self._spawn("m", [write_end], command)
            finally:
                os.close(write_end)
            await self._wait_for_exit(state, output)
            with trio.move_on_after(self._grace.drain_s):
                await output.read()
        finally:
            if state is not None and not state.has_ended:
                with trio.CancelScope(shield=True):
                    await self._stop(state, command, output)
            if not output.is_closed:
                self._readers.start_soon(_drain_background_output, output)
        return state

    async def open_port(self, port: int, job_port: int = 0) -> None:
        """Make a port on the host's 127.0.0.1 reachable from the job's private network.

        The job sees it as `job_port`, which defaults to `port`. Raise CannotStart on failure.
        """
        await self._client.open_port(port, job_port or port)

    def take_usage(self) -> tuple[int, int]:
        """Return the CPU time in milliseconds and the peak memory in bytes since the previous call."""
        return self._client.take_usage()

    async def kill_all(self) -> None:
        """Kill all of the job's processes and add their number to `orphans_killed`."""
        self.orphans_killed += await self._client.kill_leftovers()

    async def _wait_for_exit(self, state: Command, output: OutputReader) -> None:
        with trio.move_on_after(FIRST_READ_DELAY_S):
            await self._client.wait(state)
            return
        async with output.read_in_background():
            await self._client.wait(state)

    async def _stop(self, state: Command, command: JobCommand, output: OutputReader) -> None:
        """Terminate the running command and read its remaining output."""
        waits_s = {signal.SIGINT: self._grace.interrupt_s, signal.SIGTERM: self._grace.terminate_s}
        async with output.read_in_background():
            if self.orderly_grace_s is None or command.send_signal is not None:
                await self._terminate(state, command, waits_s)
            else:
                await self._stop_orderly(state, self.orderly_grace_s)
        with trio.move_on_after(KILLED_DRAIN_S):
            await output.read()

    async def _stop_orderly(self, state: Command, grace_s: float) -> None:
        has_ended = trio.Event()
        self._orderly_stops.append(has_ended)
        try:
            with self.kill_switch.allow_grace():
                async with self._suspension:  # the processes must not continue during a snapshot
                    await self._client.terminate(state)
                with trio.move_on_after(grace_s):
                    await self._client.wait(state)
                    while await self._client.is_session_alive(state):  # noqa: ASYNC110 - the kernel has no such event
                        await trio.sleep(SESSION_POLL_S)
                    return
            self._has_missed_grace = True
            await self._client.kill(state)
        finally:
            has_ended.set()

    async def wait_for_stops(self) -> bool:
        """Wait for the orderly stops that have begun, and return whether all ended within the grace period."""
        for has_ended in self._orderly_stops:
            await has_ended.wait()
        return not self._has_missed_grace

    async def _terminate(self, state: Command, command: JobCommand, waits_s: Mapping[signal.Signals, float]) -> None:
        with self.kill_switch.allow_grace():
            for number, wait_s in waits_s.items():
                await trio.lowlevel.checkpoint_if_cancelled()  # sending a signal is not a cancellation point
                if command.send_signal is None:
                    await self._client.send_signal(state, number)
                else:
                    await command.send_signal(number)
                with trio.move_on_after(wait_s):
                    await self._client.wait(state)
                    return
        if command.send_signal is not None:
            await command.send_signal(signal.SIGKILL)
        await self._client.kill(state)


async def _drain_background_output(output: OutputReader) -> None:
    """Read the output that background processes write after their command has exited."""
    try:
        await output.read()
    finally:
        output.close()
