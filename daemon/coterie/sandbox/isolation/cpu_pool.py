"""Chooses the CPUs of the jobs that have a CPU limit."""

import math
import os
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager


class CpuPool:
    """The CPUs that this process may use. Two jobs share one only if none was free."""

    def __init__(self) -> None:
        self._job_counts = Counter[int]()
        self._offset = os.getpid()  # concurrent local runs cannot see each other, and should not all start at CPU 0

    @contextmanager
    def reserve(self, limit: float) -> Generator[list[int]]:
        """Yield the least used CPUs for a job with this limit. A limit of 0 means unlimited, and reserves none."""
        allowed = sorted(os.sched_getaffinity(0))
        first = self._offset % len(allowed)
        candidates = sorted(allowed[first:] + allowed[:first], key=lambda cpu: self._job_counts[cpu])
        cpus = candidates[: math.ceil(limit)]
        self._offset += len(cpus)
        self._job_counts.update(cpus)
        try:
            yield cpus
        finally:
            self._job_counts.subtract(cpus)
