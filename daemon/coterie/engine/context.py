"""The context of a running step: `current_context()` in Python, COTERIE_* variables in a shell."""

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from coterie.engine.model import Json, StepState


class RunReader(Protocol):
    """Read access to the current state of an execution. Methods raise KeyError for an unknown step."""

    def needs(self, step: str) -> tuple[str, ...]:
        """Return the IDs of the step's dependencies."""
        ...

    def state(self, step: str) -> StepState:
        """Return the state of a step."""
        ...

    def result(self, step: str) -> Json:
        """Return the result of a step, or None if it has not completed."""
        ...

    def parallel_results(self, step: str) -> list[Json]:
        """Return the results of a map step's children, with None for those that have not completed."""
        ...

    def errors(self, step: str | None) -> list[Mapping[str, Json]]:
        """Return the failed attempts so far, each with step, attempt, class, message and at_ms."""
        ...

    def plan(self) -> Mapping[str, Json]:
        """Return the execution plan in the format of `ExecutionPlan.to_json`."""
        ...


def _ignore_progress(_: str) -> None: ...


@dataclass(frozen=True, slots=True)
class ExecutionContext:
    """The context of one attempt of a step, as returned by `current_context()`.

    `workflow_id`, `execution_id` and `step_id` identify the step, and `submitter` is who started the execution.
    `attempt` is the number of this attempt and `retry_count` the number of failed attempts before it. `idempotency_key`
    is the same for every attempt. `inputs` and `variables` are those of the execution.

    `source_dir` is the submitted source tree and `work_dir` is the execution's working directory; either may be None.
    `item` and `index` are set only in the children of a map step. `state_dir` has the task's named `state`.
    """

    workflow_id: str
    execution_id: str
    submitter: str
    step_id: str
    attempt: int
    retry_count: int
    idempotency_key: str
    inputs: Mapping[str, Json]
    variables: Mapping[str, Json]
    run: RunReader
    item: Json = None
    index: int | None = None
    source_dir: Path | None = None
    work_dir: Path | None = None
    progress: Callable[[str], None] = field(default=_ignore_progress, compare=False, repr=False)
    state_dir: Path | None = None

    def heartbeat(self, text: str = "") -> None:
        """Send a heartbeat, optionally with a progress message. Resets `heartbeat_timeout`. Thread-safe."""
        self.progress(text)

    def dependencies(self, step: str | None = None) -> tuple[str, ...]:
        """Return the IDs of the dependencies of `step`, which defaults to the current step."""
        return self.run.needs(step or self.step_id)

    def is_ready(self, step: str) -> bool:
        """Return whether all dependencies of `step` have finished."""
        return all(
            self.run.state(need) in ("completed", "failed", "skipped", "cancelled") for need in self.run.needs(step)
        )

    def step_data(self, step: str) -> Json:
        """Return the result of `step`, or None if it has not completed."""
        return self.run.result(step)

    def parallel_results(self, step: str) -> list[Json]:
        """Return the results of a map step's children, with None for those that have not completed."""
        return self.run.parallel_results(step)

    def error_history(self, step: str | None = None) -> list[Mapping[str, Json]]:
        """Return the failed attempts of `step`, or of the whole execution by default."""
        return self.run.errors(step)

    @property
    def plan(self) -> Mapping[str, Json]:
        """The execution plan, in the format of `ExecutionPlan.to_json`."""
        return self.run.plan()

    def environment(self) -> dict[str, str]:
        """Return the environment variables passed to a shell step."""
        values = {
            "COTERIE_WORKFLOW_ID": self.workflow_id,
            "COTERIE_EXECUTION_ID": self.execution_id,
            "COTERIE_SUBMITTER": self.submitter,
            "COTERIE_STEP_ID": self.step_id,
            "COTERIE_ATTEMPT": str(self.attempt),
            "COTERIE_RETRY_COUNT": str(self.retry_count),
            "STEP_KEY": self.idempotency_key,
        }
        return values if self.index is None else {**values, "COTERIE_ITEM_INDEX": str(self.index)}


def find_outer_index(step_id: str) -> str:
    """Return an item's index in the outermost map, such as "3" for `fetch[3][0]`, or "" for any other step."""
    return step_id.partition("[")[2].partition("]")[0]


def heartbeat(text: str = "") -> None:
    """Send a heartbeat for the calling step (see `ExecutionContext.heartbeat`). Do nothing outside a step."""
    context = CONTEXT.get(None)
    if context is not None:
        context.heartbeat(text)


CONTEXT: Final[ContextVar[ExecutionContext]] = ContextVar("coterie_execution_context")


def current_context() -> ExecutionContext:
    """Return the context of the calling step. Raise LookupError outside a step."""
    return CONTEXT.get()
