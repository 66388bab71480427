"""Checks that work grows linearly by comparing two input sizes, so that tests need no absolute time limits."""

import sys
import time
from collections.abc import Callable
from types import FrameType
from typing import Any

Work = Callable[[int], Callable[[], object]]
"""Takes a number of items, and returns the function to measure."""
TIMES = 10


def lines_run(call: Callable[[], object]) -> int:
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


def runs_linearly(work: Work, base_size: int = 200) -> bool:
    """Return whether ten times as many items execute about ten times as many lines."""
    return lines_run(work(base_size * TIMES)) <= 1.5 * TIMES * lines_run(work(base_size)) + 100


def copies_linearly(work: Work, base_size: int) -> bool:
    """Return whether CPU time, which includes C calls, grows linearly. Quadratic growth would be a factor of 100."""
    return _processor_s(work, base_size * TIMES) <= 4 * TIMES * _processor_s(work, base_size)


def _processor_s(work: Work, count: int) -> float:
    def measure_once() -> float:
        call = work(count)
        started = time.thread_time()
        call()
        return time.thread_time() - started

    return min(measure_once() for _ in range(3))
