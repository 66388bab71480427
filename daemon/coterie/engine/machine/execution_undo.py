"""Saga compensation: undo the completed steps of an unsuccessful execution one at a time, in reverse order.

See Garcia-Molina and Salem, "Sagas", SIGMOD 1987. Steps are ordered by completion time, with ties broken by dependency
order, so that the order is the same after a restart.
"""

from collections.abc import Iterable

from coterie.engine.machine.execution_flow import ExecutionFlow


class CompensationTracker:
    """The progress of compensation. `outcomes` maps positions to "done" or "failed"; `current` is being undone."""

    def __init__(self, flow: ExecutionFlow, compensable: Iterable[int]) -> None:
        self._flow = flow
        self._compensable = frozenset(compensable)
        self._completed: list[tuple[int, int]] = []
        self._plan: list[int] | None = None
        self.outcomes: dict[int, str] = {}
        self.current: int | None = None

    @property
    def has_started(self) -> bool:
        """Whether any compensation has started."""
        return self.current is not None or bool(self.outcomes)

    @property
    def has_remaining(self) -> bool:
        """Whether any step remains to be compensated."""
        return len(self._completed) > len(self.outcomes)

    def record_completion(self, position: int, ended_ms: int) -> None:
        """Record a completed step for later compensation, if it is compensable."""
        if position < self._flow.size:
            compensable = position in self._compensable
        else:
            group = self._flow.get_group(position)
            compensable = group is not None and group.rule.compensable
        if compensable:
            self._completed.append((ended_ms, position))

    def start_next(self) -> int:
        """Start the next compensation, which is irreversible, and return its position.

        Raise IndexError if no compensations remain.
        """
        if self._plan is None:
            self._plan = self._sort_remaining()
        self.current = self._plan.pop()
        return self.current

    def finish_current(self, ok: bool) -> None:
        """Record the outcome of the current compensation."""
        assert self.current is not None
        self.outcomes[self.current] = "done" if ok else "failed"
        self.current = None

    def _sort_remaining(self) -> list[int]:
        flow = self._flow
        rank = (
            {position: index for index, position in enumerate(flow.graph.sort_topologically())}
            if self._completed
            else {}
        )

        def key(completion: tuple[int, int]) -> tuple[int, int, int]:
            ended_ms, position = completion
            root = position
            while (owner := flow.get_owner(root)) is not None:
                root = owner
            return ended_ms, rank[root], -position  # children finish before their map step but have higher positions

        return [position for _, position in sorted(self._completed, key=key) if position not in self.outcomes]
