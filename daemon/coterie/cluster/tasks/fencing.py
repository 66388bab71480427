"""Tells the worker that holds a task from the workers on this machine that held it before."""

from dataclasses import dataclass
from typing import Final

from coterie.sandbox.processes.worker_process import Lineage, list_ancestry
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import RunId

TASKS_MAX: Final = 4096
"""The number of recently assigned tasks whose workers are remembered."""


@dataclass(frozen=True, slots=True)
class Caller:
    """The sender of a heartbeat or a result: the attempt that it names, if any, and its process ID, if known."""

    attempt: int | None = None
    pid: int | None = None


ANY_CALLER: Final = Caller()


class WorkerFence:
    """Remembers which process took each attempt of a task."""

    def __init__(self) -> None:
        self._workers = BoundedCache[RunId, dict[int, Lineage]](TASKS_MAX)

    def record(self, run: RunId, attempt: int, worker: Lineage) -> None:
        """Record the worker that took an attempt."""
        self._workers.put(run, {**self._workers.get(run, {}), attempt: worker})

    def identify_attempt(self, run: RunId, current: int, caller: Caller) -> int:
        """Return the attempt that the caller works on.

        A caller that names no attempt belongs to the worker that is closest to it in the process tree. If no earlier
        worker is closer than the current one, the caller is assumed to act for the current one.
        """
        if caller.attempt is not None:
            return caller.attempt
        workers = self._workers.get(run, {})
        if caller.pid is None or current not in workers or len(workers) == 1:
            return current
        ancestry = list_ancestry(caller.pid)
        return min(workers, key=lambda attempt: (workers[attempt].measure_distance(ancestry), attempt != current))
