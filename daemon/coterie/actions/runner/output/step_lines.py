"""Tracks which lines of a job's log belong to which of its concurrent steps. The lines do not name their step."""

from collections import deque
from dataclasses import dataclass, field

from coterie_protocols.scheduling.tasks.step_records import LINE_RANGES_MAX, LineRange


@dataclass(slots=True)
class _RunningStep:
    ranges: deque[LineRange] = field(default_factory=deque[LineRange])
    next_first: int = 0
    """The first line of the range that is still growing, or 0 until the step has written a line."""
    is_concurrent: bool = False

    def end_range(self, last: int) -> None:
        if not 0 < self.next_first <= last:
            return
        self.ranges.append(LineRange(self.next_first, last))
        if len(self.ranges) > LINE_RANGES_MAX:  # showing too much is better than losing the error
            oldest = self.ranges.popleft()
            self.ranges[0] = LineRange(oldest.first, self.ranges[0].last)


class StepLines:
    """The lines of a job's running top-level steps, by ID.

    A step has all lines from its first to its end, except those of other steps. It therefore shares the messages about
    the whole job, such as its timeout.
    """

    def __init__(self) -> None:
        self._running: dict[str, _RunningStep] = {}

    def start(self, step: str) -> None:
        self._running[step] = _RunningStep()
        for running in self._running.values():
            running.is_concurrent = len(self._running) > 1

    def is_concurrent(self, step: str) -> bool:
        """Return whether another step has run at the same time as this running step."""
        return self._running[step].is_concurrent

    def add(self, step: str, first: int, last: int) -> None:
        """Note that `step` wrote these lines. It may have finished, if it left a process behind."""
        for id_, running in self._running.items():
            if id_ == step:
                running.next_first = running.next_first or first
            elif running.next_first:
                running.end_range(first - 1)
                running.next_first = last + 1

    def finish(self, step: str, line_count: int) -> tuple[LineRange, ...]:
        """Return the lines of a step, or nothing if it ran alone: its times then identify its lines."""
        running = self._running.pop(step)
        running.end_range(line_count)
        return tuple(running.ranges) if running.is_concurrent else ()
