"""Watches the process that asked for a task, or the script whose command did."""

import os
from typing import Final

import trio

from coterie.sandbox.processes.process_table import state_of
from coterie_protocols.errors import UserError

INIT: Final = 1
FORKS_MAX: Final = 64
SHELLS: Final = frozenset({"ash", "bash", "busybox", "dash", "ksh", "mksh", "sh", "yash", "zsh"})


def watch(client: int, *, is_command: bool) -> "WatchedProcess":
    """Watches the process `client`, or where that `is_command` which ends at once, the one that started it.

    Call it while the client waits for its answer: then no other process can have its number. Raises UserError.
    """
    worker = _script_of(client) if is_command else client
    try:
        if worker <= INIT:
            raise ProcessLookupError
        descriptor = os.pidfd_open(worker)
    except OSError:
        message = "the process that asks for a task cannot be watched from here"
        raise UserError(message, "say how long a task may go on without a heartbeat: --lease SECONDS") from None
    process = WatchedProcess(worker, descriptor)
    if is_command and _script_of(client) != worker:
        process.close()
        raise UserError("the script that asks for a task has ended", "start `coterie task next` from one that lives")
    return process


class WatchedProcess:
    """A living process; the number stays its own, since the descriptor refers to the process itself."""

    def __init__(self, pid: int, descriptor: int) -> None:
        self.pid = pid
        self._descriptor = descriptor

    async def ended(self) -> None:
        """Returns once the process has ended."""
        await trio.lowlevel.wait_readable(self._descriptor)

    def close(self) -> None:
        """Ends the watch."""
        os.close(self._descriptor)


def _script_of(command: int) -> int:
    """The process that started a command. A shell forks for pipes and `$(...)`: then it is the shell, not its fork."""
    worker = _parent_of(command)
    for _ in range(FORKS_MAX):
        parent = _parent_of(worker)
        if parent <= INIT or not _is_fork_of(worker, parent):
            break
        worker = parent
    return worker


def _parent_of(pid: int) -> int:
    state = state_of(pid)
    return 0 if state is None else state[0]


def _is_fork_of(child: int, parent: int) -> bool:
    """Is it a shell that does a part of its parent's script? Then both show the same command line."""
    words = _command_line(child)
    name = os.path.basename(words.split(b"\0")[0]).decode(errors="replace").removeprefix("-")
    return name in SHELLS and words == _command_line(parent)


def _command_line(pid: int) -> bytes:
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            return file.read()
    except OSError:
        return b""
