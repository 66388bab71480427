"""The data that step executors receive and return: workflow graphs, plans, contexts and results."""

from dataclasses import KW_ONLY, dataclass, field
from typing import Any

from coterie.system.wall_clock import unix_ms


@dataclass(slots=True)
class WorkflowNode:
    """A step of a `WorkflowData`. `type` is a built-in or registered step type. `data` is an alias of `config`."""

    id: str
    type: str = "process"
    config: dict[str, Any] = field(default_factory=dict[str, Any])
    _: KW_ONLY
    name: str = ""
    data: dict[str, Any] = field(default_factory=dict[str, Any])
    position: Any = None

    def __post_init__(self) -> None:
        self.config = self.data = self.config or self.data


@dataclass(slots=True)
class WorkflowEdge:
    """A dependency: the step `target` runs after the step `source`."""

    source: str
    target: str
    id: str = ""


@dataclass(slots=True)
class WorkflowData:
    """A workflow as a graph of steps."""

    nodes: list[WorkflowNode] = field(default_factory=list[WorkflowNode])
    edges: list[WorkflowEdge] = field(default_factory=list[WorkflowEdge])


@dataclass(slots=True, frozen=True, eq=False)
class ExecutionPlan:
    """Steps grouped into batches that can run in parallel. Steps in a cycle, and their dependents, are omitted.

    `nodes` holds the steps of a `WorkflowData` by ID.
    """

    execution_order: list[list[str]]
    dependencies: dict[str, list[str]]
    has_cycles: bool
    cycle_nodes: list[str] | None = None
    nodes: dict[str, WorkflowNode] = field(default_factory=dict[str, WorkflowNode], repr=False, kw_only=True)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ExecutionPlan) and self._get_compared_fields() == other._get_compared_fields()

    def __hash__(self) -> int:
        return hash(frozenset(self.dependencies))

    def _get_compared_fields(self) -> tuple[object, ...]:
        return self.execution_order, self.dependencies, self.has_cycles, self.cycle_nodes or [], self.nodes


@dataclass(slots=True)
class StepExecutionResult:
    """The outcome of a step. `data` is an alias of `output`, and `execution_time` is in seconds.

    If `success` is false, `error` describes the failure and `exception` is its cause, if there is one.
    """

    success: bool = True
    output: Any = None
    error: str | None = None
    _: KW_ONLY
    data: Any = None
    step_id: str = ""
    execution_time: float = 0.0
    metadata: dict[str, Any] = field(default_factory=dict[str, Any])
    exception: Exception | None = None

    def __post_init__(self) -> None:
        self.output = self.data = self.data if self.output is None else self.output


@dataclass(slots=True)
class ExecutionError:
    """A failed attempt of a step. `attempt` counts from 1, and `timestamp` is in Unix seconds."""

    step_id: str
    error_type: str = ""
    message: str = ""
    attempt: int = 1
    timestamp: float = field(default_factory=lambda: unix_ms() / 1000)


@dataclass(slots=True)
class ExecutionContext:
    """The state that the steps of one execution share.

    `step_data` holds the outputs of completed steps, and `parallel_results` the `StepExecutionResult` of every step
    that `execute_batch` ran, both by step ID. `step_id` is the current step, and `retry_count` the number of its failed
    attempts.
    """

    workflow_id: str = ""
    execution_id: str = ""
    user_id: str = ""
    step_data: dict[str, Any] = field(default_factory=dict[str, Any])
    global_variables: dict[str, Any] = field(default_factory=dict[str, Any])
    execution_metadata: dict[str, Any] = field(default_factory=dict[str, Any])
    retry_count: int = 0
    execution_plan: ExecutionPlan | None = None
    parallel_results: dict[str, Any] = field(default_factory=dict[str, Any])
    error_history: list[ExecutionError] = field(default_factory=list[ExecutionError])
    step_id: str = ""

    def get_step_dependencies(self, step_id: str) -> list[str]:
        """Return the IDs of the step's dependencies in `execution_plan`. Without a plan, a step has none."""
        return list(self.execution_plan.dependencies.get(step_id, ())) if self.execution_plan else []

    def is_step_ready(self, step_id: str) -> bool:
        """Return whether `step_data` has the output of every dependency of the step."""
        return all(dependency in self.step_data for dependency in self.get_step_dependencies(step_id))
