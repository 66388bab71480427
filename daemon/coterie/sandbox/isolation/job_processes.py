"""Runs the commands of one job below a supervisor of its own, so that none of their processes outlives the job."""

import os
import signal
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from coterie.sandbox.isolation.isolation import NOT_CONFINED, Confinement, NotConfined
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.output_reader import Listener, Output
from coterie.sandbox.processes.client import Answer, CannotStart, Exit, SupervisorLost, SupervisorSocket
from coterie.sandbox.processes.process_table import UNKNOWN
from coterie.sandbox.processes.supervisor import ALL, KILL_S_MAX
from coterie.sandbox.processes.tracking import kill_tracked

__all__ = [
    "CannotStart",
    "Exit",
    "Grace",
    "JobCommand",
    "JobProcesses",
    "LimitExceeded",
    "SupervisorLost",
    "job_processes",
]

ANSWER_S_MAX: Final = 2 * KILL_S_MAX
"""The time for an answer of a supervisor that was asked to kill: it gives up after half of it."""
DRAIN_S_MAX: Final = 0.2  # what a dead process wrote is in the pipe already
YOUNG_S: Final = 0.01
"""The age at which a command's output is first read: most are quick, and what they said is then read in one go."""


@dataclass(frozen=True, slots=True)
class Grace:
    """The time that a step has after each signal, in seconds, as with GitHub's runner.

    `drain_s` is how long a step waits, after its process has ended, for what still holds its output open (GitHub: 5 s).
    """

    interrupt_s: float = 7.5
    terminate_s: float = 2.5
    drain_s: float = 1.0


@dataclass(frozen=True, slots=True)
class JobCommand:
    """A command to start: `argv[0]` is a path. The environment is complete; nothing is inherited.

    `send_signal` is for a command that stands for another one, in a container, and does not pass signals on.
    """

    argv: tuple[str, ...]
    env: Mapping[str, str]
    cwd: Path
    send_signal: Callable[[signal.Signals], Awaitable[None]] | None = None


@asynccontextmanager
async def job_processes(
    supervisors: Supervisors, grace: Grace, confinement: Confinement = NOT_CONFINED
) -> AsyncGenerator["JobProcesses"]:
    """A supervisor for one job; when the context is left, every process of the job is dead."""
    async with trio.open_nursery() as readers:
        async with supervisors.supervised(confinement) as supervisor:
            processes = JobProcesses(supervisor, readers, grace)
            try:
                yield processes
            finally:
                with trio.CancelScope(shield=True):
                    await processes.kill_all()
        # With its last writer dead a pipe ends at once; only a process that could not be killed holds it open.
        readers.cancel_scope.deadline = trio.current_time() + DRAIN_S_MAX


class LimitExceeded(Exception):
    """The job went beyond a limit, and all its processes were ended."""


class JobProcesses:
    """Runs commands, several at a time if need be; what they leave running lives on until the job ends."""

    def __init__(self, supervisor: SupervisorSocket, readers: trio.Nursery, grace: Grace) -> None:
        self._supervisor = supervisor
        self._readers = readers
        self._grace = grace
        self._count = 0
        self._running: set[int] = set()
        self._answers: dict[int, list[Answer | None]] = {}
        """Answers to other calls that came while one was waiting."""
        self._listening = False
        self._heard = trio.Event()
        self._left = False
        self._gone: Answer | None = None
        self._limits_met: dict[int, str] = {}
        """The limit that was met, by the commands that ran then; all of them are killed."""
        self._limit_kills = 0
        self.orphans_killed = 0

    async def run(self, command: JobCommand, listener: Callable[[str], None] | Listener) -> Exit:
        """Runs a command to its end, each line of its output (stdout and stderr as they come) told to `listener`.

        On cancellation: SIGINT to its process group, SIGTERM, then SIGKILL to its whole tree, with `Grace` between.
        Lines that come after the end, from what runs on in the background, are still told. Raises CannotStart,
        NotConfined, SupervisorLost.
        """
        self._count += 1
        id_ = self._count
        read_end, write_end = os.pipe2(os.O_CLOEXEC)
        output = Output(read_end, listener if isinstance(listener, Listener) else Listener(listener))
        try:
            try:
                await self._supervisor.spawn(id_, "m", [write_end], command.argv, command.env, command.cwd)
            finally:
                os.close(write_end)
            self._running.add(id_)
            answer = await self._until_exit(id_, output)
            with trio.move_on_after(self._grace.drain_s):
                await output.read()
        finally:
            if id_ in self._running:
                with trio.CancelScope(shield=True):
                    await self._stop(id_, command, output)
            if not output.is_over:
                self._readers.start_soon(_read_on, output)
        if id_ in self._limits_met:
            await self._until_all_killed()
            raise LimitExceeded(self._limits_met[id_])
        return _exit_of(answer)

    async def open_port(self, port: int, at: int = 0) -> None:
        """Lets steps reach a port of this machine's 127.0.0.1 in a network of the job's own too. Raises CannotStart.

        There it is the port `at`, or else the same.
        """
        self._count += 1
        id_ = self._count
        await self._supervisor.ask("open", id_, port, at or port)
        match await self._answer(id_):
            case ("failed", _, str(text)) if id_ != UNKNOWN:
                raise CannotStart(f"port {at or port} cannot be opened in the job's network: {text}")
            case _:
                return  # or the next command tells what is wrong

    async def _until_exit(self, id_: int, output: Output) -> Answer | None:
        with trio.move_on_after(YOUNG_S):
            return await self._answer(id_)
        async with output.being_read():
            return await self._answer(id_)

    async def _stop(self, id_: int, command: JobCommand, output: Output) -> None:
        """Ends the running command, and tells its last words."""
        async with output.being_read():
            await self._end(id_, command)
        with trio.move_on_after(DRAIN_S_MAX):
            await output.read()

    async def _end(self, id_: int, command: JobCommand) -> None:
        for number, wait_s in ((signal.SIGINT, self._grace.interrupt_s), (signal.SIGTERM, self._grace.terminate_s)):
            if command.send_signal is None:
                await self._supervisor.ask("signal", id_, int(number))
            else:
                await command.send_signal(number)
            with trio.move_on_after(wait_s):
                await self._answer(id_)
                return
        if command.send_signal is not None:
            await command.send_signal(signal.SIGKILL)
        await self._kill(id_)
        self._running.discard(id_)

    async def _until_all_killed(self) -> None:
        """The next command must not be taken for what was beyond the limit."""
        with trio.move_on_after(ANSWER_S_MAX):
            while self._limit_kills and await self._listen():
                continue

    async def _kill(self, id_: int) -> int:
        """Kills what a command has started; returns how many processes that were, as far as it is known."""
        await self._supervisor.ask("kill", id_)
        with trio.move_on_after(ANSWER_S_MAX):
            while True:
                match await self._answer(id_):
                    case ("killed", _, int(count)):
                        return count
                    case None:
                        break
                    case _:
                        continue
        return 0

    async def kill_all(self) -> None:
        """Kills every process of the job, and counts those that lived in `orphans_killed`."""
        if self._left:
            self.orphans_killed += await self._kill(ALL)

    async def _answer(self, id_: int) -> Answer | None:
        """The next answer about a command; None where the supervisor is gone, and all that it had is dead."""
        while not self._answers.get(id_):
            if not await self._listen():
                return self._gone
        return self._answers[id_].pop(0)

    async def _listen(self) -> bool:
        """Waits for the next answer to anybody; False where the supervisor is gone."""
        if self._listening:
            await self._heard.wait()
            return True
        self._listening = True
        try:
            return await self._hear()
        finally:
            self._listening = False
            self._heard.set()
            self._heard = trio.Event()

    async def _hear(self) -> bool:
        """Takes one answer, whomever it is for; False where the supervisor is gone."""
        while True:
            try:
                answer = self._supervisor.take()
                break
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self._supervisor.end)
        if answer is None:
            kill_tracked(self._supervisor.name)
            self._running.clear()
            return False
        if answer[0] == "limited":
            self._limits_met.update(dict.fromkeys(self._running, str(answer[2])))
            self._limit_kills += 1
            return True
        if answer[:2] == ("killed", ALL) and self._limit_kills:
            self._limit_kills -= 1  # nobody here asked for it
            return True
        if answer[1] == UNKNOWN:
            self._gone = answer  # it could not confine itself, and ends
        if answer[0] == "exited":
            self._left = self._left or answer[3]
        if answer[0] != "killed":
            self._running.discard(answer[1])
        self._answers.setdefault(answer[1], []).append(answer)
        return True


async def _read_on(output: Output) -> None:
    """Reads what a command's background processes say after its end."""
    try:
        await output.read()
    finally:
        output.close()


def _exit_of(answer: Answer | None) -> Exit:
    match answer:
        case ("exited", _, int(status), _):
            return Exit.of_status(status)
        case ("failed", id_, str(text)) if id_ == UNKNOWN:
            raise NotConfined(text)
        case ("failed", _, str(text)):
            raise CannotStart(text)
        case None:
            raise SupervisorLost("a step killed the process that supervises its job")
        case _:
            raise ValueError(f"no such answer: {answer!r}")
