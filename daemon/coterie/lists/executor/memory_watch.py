"""Applies the memory limit to each try. The job's own limit is their sum, and would end all of them."""

import os
import threading
import time
from collections import defaultdict
from typing import Final

from coterie.formats.humanize import format_binary_size
from coterie.sandbox.processes.process_table import list_live_processes, measure_process_memory

POLL_INTERVAL_S: Final = 0.15


class MemoryWatch:
    """All lanes share one scan of the process table. A `limit` of 0 means none."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._lock = threading.Lock()
        self._sessions: dict[int, list[int]] = {}
        self._parents: dict[int, int] = {}
        self._next_scan_at = 0.0

    def is_exceeded(self, leader: int) -> bool:
        """The estimate is quick, but counts the pages that processes share more than once."""
        if not self._limit:
            return False
        self._scan()
        processes = self._sessions.get(leader, [leader])
        return all(
            sum(measure_process_memory(pid, exact=exact) for pid in processes) > self._limit for exact in (False, True)
        )

    def list_grandchildren(self) -> list[int]:
        self._scan()
        parents = self._parents
        return [pid for pid, parent in parents.items() if parents.get(parent) == os.getpid()]

    def _scan(self) -> None:
        with self._lock:
            started_at = time.monotonic()
            if started_at < self._next_scan_at:
                return
            processes = list_live_processes()
            sessions = defaultdict[int, list[int]](list)
            for pid, (_, session) in processes.items():
                sessions[session].append(pid)
            self._sessions = sessions
            self._parents = {pid: parent for pid, (parent, _) in processes.items()}
            self._next_scan_at = started_at + max(POLL_INTERVAL_S, 50 * (time.monotonic() - started_at))

    def describe(self) -> str:
        return f"the memory limit of {format_binary_size(self._limit)} (job_memory)"
