"""Tests that a peer's work grows linearly with the number of jobs in a run."""

from collections.abc import Callable, Sequence
from typing import Final

import pytest

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.effects import Effect, StartTask
from coterie_protocols.stimuli import RunSubmitted, TaskEnded, TaskResult
from protocols.builders import EventBuilder, spec, submit
from protocols.replica_harness import ReplicaHarness, of
from support.growth import has_linear_line_count

FEW: Final = 25


def independent_jobs(count: int) -> list[TaskSpec]:
    return [spec(f"t{number}") for number in range(count)]


def matrix(count: int) -> list[TaskSpec]:
    return [*(spec(f"m{number}", job="m", fail_fast=True) for number in range(count)), spec("report", "m")]


def run_all(tasks: Sequence[TaskSpec]) -> Callable[[], object]:
    """Return a function that runs all tasks on a single peer."""
    stage = ReplicaHarness(EventBuilder(), 1)

    def run() -> None:
        effects: list[Effect] = stage.handle(RunSubmitted(1, submit(*tasks)))
        started = of(effects, StartTask)
        for task in started:
            ended = TaskEnded(task.run, task.task, task.claim, TaskResult("success"))
            started += of(stage.handle(ended), StartTask)
        assert len(started) == len(tasks)

    return run


@pytest.mark.slow
@pytest.mark.parametrize("shape", [independent_jobs, matrix])
def test_cost_per_job_does_not_grow_with_run_size(shape: Callable[[int], list[TaskSpec]]) -> None:
    assert has_linear_line_count(lambda count: run_all(shape(count)), FEW)
