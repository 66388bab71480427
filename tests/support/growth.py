"""Checks that work grows linearly by comparing two input sizes, so that tests need no absolute time limits."""

import sys
import time
from collections.abc import Callable
from types import FrameType
from typing import Any

WorkloadFactory = Callable[[int], Callable[[], object]]
"""Takes a number of items, and returns the function to measure."""
SCALE_FACTOR = 10


def count_executed_lines(call: Callable[[], object]) -> int:
    """Count the executed lines of Python. Each iteration of a comprehension counts as a line."""
    count = 0

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal count
        count += event == "line"
        return trace

    previous_trace = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(previous_trace)
    return count


def has_linear_line_count(work: WorkloadFactory, base_size: int = 200) -> bool:
    """Return whether ten times as many items execute about ten times as many lines."""
    return (
        count_executed_lines(work(base_size * SCALE_FACTOR))
        <= 1.5 * SCALE_FACTOR * count_executed_lines(work(base_size)) + 100
    )


def has_linear_cpu_time(work: WorkloadFactory, base_size: int) -> bool:
    """Return whether CPU time, which includes C calls, grows linearly. Quadratic growth would be a factor of 100."""
    return _measure_cpu_s(work, base_size * SCALE_FACTOR) <= 4 * SCALE_FACTOR * _measure_cpu_s(work, base_size)


def _measure_cpu_s(work: WorkloadFactory, count: int) -> float:
    def measure_once() -> float:
        call = work(count)
        started = time.thread_time()
        call()
        return time.thread_time() - started

    return min(measure_once() for _ in range(3))
