"""The API's views of executions. Each class is a stable, documented JSON object with the same fields.

Timestamps are RFC 3339 in UTC with milliseconds, or None if the event has not happened. Durations are seconds.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Literal

from coterie.engine.model import Json, RunState, StepState
from coterie.system.wall_clock import format_rfc3339

CACHED_SECONDS_MAX: Final = 4096


@dataclass(frozen=True, slots=True)
class Ask:
    """A pending request of an `input` step. `form` is the JSON Schema that the answer must match."""

    step: str
    form: Mapping[str, Json]
    deadline_at: str | None


@dataclass(frozen=True, slots=True)
class ExecutionView:
    """An execution. `counts` is the number of steps in each state; `running` and `asks` are truncated lists.

    `code_changed` lists the functions whose code changed between the start of the execution and its resumption.
    """

    id: str
    workflow: str
    name: str
    status: RunState
    counts: Mapping[str, int]
    running: tuple[str, ...]
    created_at: str
    started_at: str | None
    ended_at: str | None
    reason: str
    inputs: Mapping[str, Json]
    outputs: Mapping[str, Json]
    plan_hash: str
    origin: str | None
    key: str | None
    submitter: str
    priority: float
    asks: tuple[Ask, ...]
    code_changed: tuple[str, ...]
    schema: Literal["coterie.execution/1"] = "coterie.execution/1"


@dataclass(frozen=True, slots=True)
class ExecutionsView:
    """A list of executions, newest first."""

    executions: tuple[ExecutionView, ...]
    schema: Literal["coterie.executions/1"] = "coterie.executions/1"


@dataclass(frozen=True, slots=True)
class StepView:
    """A step of an execution. `position` is its index in the plan; children of map steps follow the planned steps.

    `due_at` is the time of the next retry. `needs` lists the IDs of its dependencies.
    """

    __module__ = "coterie.executions.views"  # pins the schema name in /v1/openapi.json; do not change

    id: str
    position: int
    name: str
    type: str
    state: StepState
    attempt: int
    ready_at: str | None
    started_at: str | None
    ended_at: str | None
    due_at: str | None
    reason: str
    needs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StepsView:
    """A page of steps. `next` is the start position of the next page, or null on the last page."""

    steps: tuple[StepView, ...]
    next: int | None
    schema: Literal["coterie.execution-steps/1"] = "coterie.execution-steps/1"


@dataclass(frozen=True, slots=True)
class ResultView:
    """The result of a step."""

    execution: str
    step: str
    result: Json
    schema: Literal["coterie.step-result/1"] = "coterie.step-result/1"


@dataclass(frozen=True, slots=True)
class ExplainedStep:
    """The reason for a step's state. `history` lists its failures and manual interventions, oldest first."""

    step: str
    state: StepState
    attempt: int
    why: str
    history: tuple[Mapping[str, Json], ...]


@dataclass(frozen=True, slots=True)
class ExplanationView:
    """Explains why the steps of an execution are waiting, were skipped or retried, or finished as they did."""

    execution: str
    status: RunState
    reason: str
    steps: tuple[ExplainedStep, ...]
    schema: Literal["coterie.execution-explanation/1"] = "coterie.execution-explanation/1"


@dataclass(frozen=True, slots=True)
class BarView:
    """An attempt of a step. `state` is "lost" if the daemon stopped while the attempt was running."""

    step: str
    attempt: int
    ready_at: str | None
    started_at: str | None
    ended_at: str | None
    state: str


@dataclass(frozen=True, slots=True)
class TimelineView:
    """All attempts, ordered by step and attempt. `next` is the position of the first omitted step, or null."""

    execution: str
    status: RunState
    now_at: str
    bars: tuple[BarView, ...]
    next: int | None
    schema: Literal["coterie.execution-timeline/1"] = "coterie.execution-timeline/1"


@dataclass(frozen=True, slots=True)
class StepMetrics:
    """The timing of a step's last attempt or, for a map step, of the last attempts of its `items` children.

    `retries` is the number of attempts after the first.
    """

    step: str
    items: int
    duration_p50_s: float | None
    duration_max_s: float | None
    queue_wait_p50_s: float | None
    queue_wait_max_s: float | None
    retries: int


@dataclass(frozen=True, slots=True)
class CriticalStep:
    """A step on the critical path, with its queue wait and running time."""

    step: str
    queue_wait_s: float
    duration_s: float


@dataclass(frozen=True, slots=True)
class MetricsView:
    """The metrics of an execution. `retries` and `lost` count attempts across all steps.

    `work_s` is the total running time of all attempts, excluding steps that only wait for input, a timer or a signal.
    `parallel_efficiency` is `work_s` divided by `wall_s`, or null while `wall_s` is 0. `critical_path` is the measured
    chain of steps that determined the end time. `by_step` is one page of steps, and `next` is the start position of the
    next page.
    """

    execution: str
    status: RunState
    steps: int
    retries: int
    lost: int
    work_s: float
    wall_s: float
    queue_wait_s: float
    queue_wait_max_s: float
    parallel_efficiency: float | None
    critical_path: tuple[CriticalStep, ...]
    critical_path_s: float
    by_step: tuple[StepMetrics, ...]
    next: int | None
    schema: Literal["coterie.execution-metrics/1"] = "coterie.execution-metrics/1"


@dataclass(frozen=True, slots=True)
class ProblemView:
    """A validation error. `step` is empty if no step is affected; `line` and `column` are 0 if unknown."""

    message: str
    step: str
    line: int
    column: int


@dataclass(frozen=True, slots=True)
class ValidationView:
    """The result of validating a workflow. Each of `cycles` is a path of step IDs that ends where it starts."""

    valid: bool
    problems: tuple[ProblemView, ...]
    cycles: tuple[tuple[str, ...], ...]
    batches: tuple[tuple[str, ...], ...]
    critical_path: tuple[str, ...]
    schema: Literal["coterie.validation/1"] = "coterie.validation/1"


def format_timestamp(ms: int | None) -> str | None:
    """Format Unix milliseconds as RFC 3339.

    The text for each whole second is cached, because many timestamps of an execution fall in the same second.
    """
    if ms is None:
        return None
    seconds, millis = divmod(ms, 1000)
    return f"{_format_second(seconds)}.{millis:03}Z"


@lru_cache(maxsize=CACHED_SECONDS_MAX)
def _format_second(seconds: int) -> str:
    return format_rfc3339(seconds * 1000).removesuffix(".000Z").removesuffix(".999Z")
