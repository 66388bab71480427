"""Finds the processes that have outlived their parents, and ends those of a try.

The job's supervisor, which is this process's parent, adopts them.
"""

import os
import select
import signal
import stat
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from coterie.sandbox.processes.process_calls import open_pidfd
from coterie.sandbox.processes.process_table import list_live_processes, read_process_state, try_signal

MARK_VARIABLE: Final = "COTERIE_TRY"
EXIT_WAIT_S_MAX: Final = 5.0
GENERATIONS_MAX: Final = 100
"""Killing a process makes orphans of its children, which can go on forking."""


def list_orphans() -> set[int]:
    parent = os.getppid()
    try:
        with open(f"/proc/{parent}/task/{parent}/children", "rb", buffering=0) as file:
            children = set(map(int, file.read().split()))
    except FileNotFoundError:  # a kernel without CONFIG_PROC_CHILDREN
        children = {pid for pid, (other, _) in list_live_processes().items() if other == parent}
    return children - {os.getpid()}


class TryProcesses:
    """Those of the calling thread's tries, which must have `mark` as the value of MARK_VARIABLE."""

    def __init__(self, *, has_own_mounts: bool = False) -> None:
        self.mark = os.urandom(8).hex()
        self._mounts = os.readlink("/proc/thread-self/ns/mnt") if has_own_mounts else ""

    def list_remaining(self, leader: int) -> list[int]:
        """Return the orphans of the try whose session was that of `leader`."""
        return [pid for pid in list_orphans() if self._owns(pid, leader)]

    def _owns(self, pid: int, leader: int) -> bool:
        """A server leaves its session, and some overwrite their variables, but it keeps its mounts."""
        state = read_process_state(pid)
        if state is None or state[1] == leader:
            return state is not None
        try:
            if self._mounts and os.readlink(f"/proc/{pid}/ns/mnt") == self._mounts:
                return True
            with open(f"/proc/{pid}/environ", "rb") as variables:
                return self.mark.encode() in variables.read()
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            return False

    def kill(self, leader: int) -> set[str]:
        """Return the files that they had open for writing."""
        unfinished: set[str] = set()
        for _ in range(GENERATIONS_MAX):
            remaining = self.list_remaining(leader)
            if not remaining:
                break
            for pid in remaining:
                unfinished.update(_iter_written_files(pid))
                try_signal(pid, signal.SIGKILL)
            for pid in remaining:
                _wait_for_exit(pid, EXIT_WAIT_S_MAX)
        return unfinished


def _wait_for_exit(pid: int, timeout_s: float) -> bool:
    try:
        descriptor = open_pidfd(pid)
    except ProcessLookupError:
        return True
    try:
        poller = select.poll()
        poller.register(descriptor, select.POLLIN)
        return bool(poller.poll(1000 * timeout_s))
    finally:
        os.close(descriptor)


def _iter_written_files(pid: int) -> Iterator[str]:
    """The mode of a link in that directory says how its file was opened. See proc_pid_fd(5)."""
    with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
        for number in os.listdir(f"/proc/{pid}/fd"):
            link = f"/proc/{pid}/fd/{number}"
            if os.lstat(link).st_mode & stat.S_IWUSR and os.path.isfile(link):
                yield os.readlink(link)
