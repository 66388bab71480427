"""Stops and continues a supervisor's descendants with signals. This module may only import the standard library.

A process is stopped only after its parent, and continued before it. A shell with job control would otherwise see its
child stop, and a parent that waits in vfork(2) would never stop.
"""

import _signal as signal

from coterie.sandbox.processes.process_table import (
    find_owner,
    is_stopped,
    list_live_processes,
    list_session,
    open_proc_file,
    try_signal,
)

MAPPED_FILES_MAX = 4096


class Suspension:
    """The processes that this supervisor has stopped. Those that the job itself has stopped are left alone.

    With a `session`, it stops that session's processes instead of its descendants.
    """

    def __init__(self, session: int | None = None) -> None:
        self._session = session
        self._signalled: dict[int, None] = {}
        self._stopped: set[int] | None = None

    def advance(self) -> bool:
        """Stop the next generation of processes, and return whether all are stopped.

        That takes two equal readings, because a process can fork between the listing and the reading of its state.
        """
        parents = self._list_parents()
        processes = set(parents)
        running = {pid for pid in processes if not is_stopped(pid)}
        for pid in running:
            if parents[pid] not in running:
                if parents[pid] in processes:
                    # This pending signal absorbs the kernel's, whose details would make script(1) stop itself for good.
                    try_signal(parents[pid], signal.SIGCHLD)
                try_signal(pid, signal.SIGSTOP)
                self._signalled[pid] = None
        previous = self._stopped
        self._stopped = None if running else processes
        return not running and previous == processes

    def _list_parents(self) -> dict[int, int]:
        if self._session is not None:
            return list_session(self._session)
        parents = {pid: state[0] for pid, state in list_live_processes().items()}
        return {pid: parent for pid, parent in parents.items() if find_owner(pid, parents, {}) is not None}

    def list_mapped_files(self) -> frozenset[int] | None:
        """Return the inodes that the stopped processes can change through memory, or None if they are unknown."""
        inodes: set[int] = set()
        for pid in self._stopped or ():
            try:
                with open_proc_file(f"{pid}/maps") as file:
                    mappings = [line.split(None, 5) for line in file]  # address, mode, offset, device, inode, path
            except OSError:
                return None
            inodes.update(int(mapping[4]) for mapping in mappings if mapping[1] in (b"rw-s", b"rwxs", b"-w-s"))
        return frozenset(inodes) if len(inodes) <= MAPPED_FILES_MAX else None

    def end(self) -> None:
        for pid in reversed(self._signalled):
            try_signal(pid, signal.SIGCONT)
        self._signalled.clear()
        self._stopped = None
