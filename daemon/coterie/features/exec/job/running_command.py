"""Copies the output of one process until it ends, or stops it."""

import os
import select
import signal
import time
from collections.abc import Callable
from typing import Final

from coterie.sandbox.processes.process_calls import open_pidfd
from coterie.sandbox.processes.process_table import list_session, try_signal
from coterie.sandbox.processes.termination import terminate_session
from coterie.system.pipes import count_unread

CHUNK_BYTES: Final = 64 * 1024
CHECK_INTERVAL_S: Final = 0.2
"""How soon a timeout or a signal takes effect. Only the main thread is woken by a signal."""
LINGER_S: Final = 1.0
"""How long the pipes are read after the process has ended, for a filter such as that of `exec > >(tee log)`."""

Copy = Callable[[int, int], int]
"""See `Capture.copy`."""


class RunningCommand:
    """The leader of a session. Its owner waits for it only after `close`, so no other process can get its ID."""

    def __init__(self, pid: int, pipes: dict[int, Copy]) -> None:
        self._pid = pid
        self._pidfd = open_pidfd(pid)
        self._has_exited = False
        self.open_pipes = dict(pipes)
        self._poller = select.poll()
        for descriptor in (self._pidfd, *pipes):
            self._poller.register(descriptor, select.POLLIN)

    def close(self) -> None:
        os.close(self._pidfd)

    def wait(self, timeout_s: float, is_interrupted: Callable[[], bool]) -> bool:
        """Return whether the process has exited."""
        self._copy_until(lambda: self._has_exited or is_interrupted(), timeout_s)
        return self._has_exited

    def stop(self, grace_s: float) -> bool:
        """Return False if a process had to be killed. A shell exits at once, so its children count too."""
        terminate_session(self._pid)
        if self._copy_until(lambda: self._has_exited and not list_session(self._pid), grace_s):
            return True
        for pid in (-self._pid, *list_session(self._pid)):
            try_signal(pid, signal.SIGKILL)
        return False

    def drain(self) -> None:
        """Copy all that the process has written. Pipes stay open if a child of it still has them."""
        self._copy_until(lambda: not self.open_pipes, LINGER_S)
        for pipe, copy in self.open_pipes.items():
            if size := count_unread(pipe):
                copy(pipe, size)

    def _copy_until(self, is_done: Callable[[], bool], timeout_s: float) -> bool:
        deadline = time.monotonic() + timeout_s
        while not is_done():
            if time.monotonic() > deadline:
                return False
            for descriptor, _ in self._poller.poll(1000 * CHECK_INTERVAL_S):
                if descriptor == self._pidfd:
                    self._poller.unregister(descriptor)
                    self._has_exited = True
                elif not self.open_pipes[descriptor](descriptor, CHUNK_BYTES):
                    self._poller.unregister(descriptor)
                    del self.open_pipes[descriptor]
        return True
