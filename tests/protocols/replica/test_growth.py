"""A run of ten times as many jobs costs a peer ten times the work."""

from collections.abc import Callable, Sequence
from typing import Final

import pytest

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.effects import Effect, StartTask
from coterie_protocols.stimuli import RunSubmitted, TaskEnded, TaskResult
from protocols.building import Pen, spec, submit
from protocols.stage import Stage, of
from support.growth import has_linear_line_count

FEW: Final = 25


def apart(count: int) -> list[TaskSpec]:
    return [spec(f"t{number}") for number in range(count)]


def matrix(count: int) -> list[TaskSpec]:
    return [*(spec(f"m{number}", job="m", fail_fast=True) for number in range(count)), spec("report", "m")]


def run_all(tasks: Sequence[TaskSpec]) -> Callable[[], object]:
    """Lets one peer alone run all of them."""
    stage = Stage(Pen(), 1)

    def run() -> None:
        effects: list[Effect] = stage.handle(RunSubmitted(1, submit(*tasks)))
        started = of(effects, StartTask)
        for task in started:
            ended = TaskEnded(task.run, task.task, task.claim, TaskResult("success"))
            started += of(stage.handle(ended), StartTask)
        assert len(started) == len(tasks)

    return run


@pytest.mark.parametrize("shape", [apart, matrix])
def test_the_jobs_of_a_large_run_cost_no_more(shape: Callable[[int], list[TaskSpec]]) -> None:
    assert has_linear_line_count(lambda count: run_all(shape(count)), FEW)
