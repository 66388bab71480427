"""An empty standard input that detects whether anything has read it."""

import os
from pathlib import Path

from coterie.sandbox.processes.process_calls import open_memfd


class InputProbe:
    """An unreadable descriptor would not do, because many programs take an error for the end of their input.

    Reading sets the access time of a file in memory, whatever the options of the machine's file systems.
    """

    def __init__(self) -> None:
        self._descriptor = open_memfd()
        os.utime(self._descriptor, ns=(0, 0))
        self.path = Path(f"/proc/self/fd/{self._descriptor}")

    def was_read(self) -> bool:
        return os.fstat(self._descriptor).st_atime_ns != 0
