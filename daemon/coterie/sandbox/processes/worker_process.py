"""Watches the worker process that requested a task, or the script whose CLI command requested it."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import trio

from coterie.sandbox.processes.process_calls import open_pidfd
from coterie.sandbox.processes.process_table import read_process_state
from coterie_protocols.errors import UserError

INIT_PID: Final = 1
FORKS_MAX: Final = 64
SHELLS: Final = frozenset({"ash", "bash", "busybox", "dash", "ksh", "mksh", "sh", "yash", "zsh"})


def watch(client: int, *, is_command: bool) -> "WatchedProcess":
    """Watch the process `client` or, if it is a short-lived CLI command (`is_command`), the script that started it.

    Call this while the client is waiting for its response, so that its PID cannot have been reused. Raise UserError if
    the process cannot be watched.
    """
    worker = _find_calling_script(client) if is_command else client
    try:
        if worker <= INIT_PID:
            raise ProcessLookupError
        descriptor = open_pidfd(worker)
    except OSError:
        message = "cannot watch the process that requested the task"
        raise UserError(message, "use --lease SECONDS to set how long a task may run without a heartbeat") from None
    process = WatchedProcess(worker, descriptor)
    if is_command and _find_calling_script(client) != worker:
        process.close()
        raise UserError(
            "the script that requested the task has exited", "run `coterie task next` from a script that keeps running"
        )
    return process


class WatchedProcess:
    """A process that is watched through a pidfd, which makes it safe against PID reuse."""

    def __init__(self, pid: int, descriptor: int) -> None:
        self.pid = pid
        self._descriptor = descriptor

    async def wait_for_exit(self) -> None:
        await trio.lowlevel.wait_readable(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


@dataclass(frozen=True, slots=True)
class Lineage:
    """The process that requested a task, followed by its ancestors. The first `own` of them make up the worker."""

    pids: tuple[int, ...]
    own: int

    def measure_distance(self, ancestry: Sequence[int]) -> tuple[int, bool]:
        """Return a key that is smaller the closer the process with this `ancestry` is to the worker.

        The key is the number of generations up to a common ancestor, and whether that ancestor is outside the worker.
        """
        innermost = next((pid for pid in self.pids[: self.own] if read_process_state(pid) is not None), None)
        common = ((generations, pid != innermost) for generations, pid in enumerate(ancestry) if pid in self.pids)
        return next(common, (len(ancestry), True))


def read_lineage(client: int, *, is_command: bool) -> Lineage:
    """Return the lineage of the worker for which `client` requests a task. The arguments are those of `watch`."""
    pids = list_ancestry(client)
    worker = _find_calling_script(client) if is_command else client
    return Lineage(pids, pids.index(worker) + 1 if worker in pids else 0)


def list_ancestry(pid: int) -> tuple[int, ...]:
    """Return a process and its ancestors, nearest first, without the init process."""
    pids: list[int] = []
    while pid > INIT_PID and len(pids) < FORKS_MAX:
        pids.append(pid)
        pid = _get_parent_pid(pid)
    return tuple(pids)


def _find_calling_script(command: int) -> int:
    """Return the PID of the process that started `command`, skipping subshells for pipelines and `$(...)`."""
    worker = _get_parent_pid(command)
    for _ in range(FORKS_MAX):
        parent = _get_parent_pid(worker)
        if parent <= INIT_PID or not _is_subshell(worker, parent):
            break
        worker = parent
    return worker


def _get_parent_pid(pid: int) -> int:
    state = read_process_state(pid)
    return 0 if state is None else state[0]


def _is_subshell(child: int, parent: int) -> bool:
    """Return whether `child` is a subshell of `parent`, in which case both have the same command line."""
    command_line = _read_command_line(child)
    name = os.path.basename(command_line.split(b"\0")[0]).decode(errors="replace").removeprefix("-")
    return name in SHELLS and command_line == _read_command_line(parent)


def _read_command_line(pid: int) -> bytes:
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            return file.read()
    except OSError:
        return b""
