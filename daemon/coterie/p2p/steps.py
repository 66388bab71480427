"""Custom steps: ordering (`TopologicalExecutor`), step types (`BaseStepExecutor`) and retries."""

import random
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from time import monotonic
from typing import Any, ClassVar, cast

import anyio

from coterie.engine.engine import WorkflowEngine
from coterie.engine.failures import Classifier
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.planning.cycles import find_cyclic_components
from coterie.engine.planning.plan import build_edges, compute_batches
from coterie.engine.retry import RetryConfig as RetryConfig
from coterie.engine.steps import factory
from coterie.system.wall_clock import unix_ms


@dataclass(frozen=True, slots=True)
class ExecutionPlan:
    """Steps grouped into batches that can run in parallel. Steps in a cycle, and their dependents, are omitted."""

    execution_order: list[list[str]]
    dependencies: dict[str, list[str]]
    has_cycles: bool
    cycle_nodes: list[str]


class TopologicalExecutor:
    """Planner that orders steps by their dependencies."""

    def create_execution_plan(self, steps: Mapping[str, Iterable[str]] | Iterable[Any]) -> ExecutionPlan:
        """Plan steps given as a mapping of IDs to dependencies, or as tasks or mappings that contain both.

        Raise ValueError for a dependency on an unknown step.
        """
        needs = _collect_dependencies(steps)
        ids = list(needs)
        try:
            edges = build_edges(list(needs.values()), ids)
        except KeyError as error:
            raise ValueError(f"a step depends on the unknown step {error.args[0]!r}") from None
        index_by_id = {id: index for index, id in enumerate(ids)}
        cycles = find_cyclic_components(
            {index_by_id[id]: [index_by_id[need] for need in dependencies] for id, dependencies in needs.items()}
        )
        cycle_indices = sorted(index for cycle in cycles for index in cycle)
        order = [[ids[index] for index in batch] for batch in compute_batches(edges)]
        return ExecutionPlan(order, needs, bool(cycle_indices), [ids[index] for index in cycle_indices])


def _collect_dependencies(steps: Mapping[str, Iterable[str]] | Iterable[Any]) -> dict[str, list[str]]:
    if isinstance(steps, Mapping):
        return {str(id): list(needs) for id, needs in cast("Mapping[str, Iterable[str]]", steps).items()}
    return {
        str(_get_first_field(step, "step_id", "task_id", "id")): list(_get_first_field(step, *_DEPENDENCY_FIELDS) or ())
        for step in steps
    }


_DEPENDENCY_FIELDS = ("dependencies", "depends_on", "needs")


def _get_first_field(step: Any, *names: str) -> Any:
    """Return the first of the named keys or attributes that is not None."""
    fields = step if isinstance(step, Mapping) else {name: getattr(step, name, None) for name in names}
    return next((fields[name] for name in names if fields.get(name) is not None), None)


class BaseStepExecutor(ABC):
    """Base class for step executors. Subclass it and register the subclass with `StepExecutorFactory`."""

    def __init__(self, config: Mapping[str, Any] | None = None) -> None:
        self.config = dict(config or {})

    @abstractmethod
    async def execute(self, context: Any) -> Any:
        """Execute the step and return its result."""

    def validate_config(self) -> bool:
        """Return whether `config` is valid. The default accepts any configuration."""
        return True

    async def pre_execute(self, context: Any) -> None:  # noqa: B027 - optional hook
        """Run before each attempt."""

    async def post_execute(self, context: Any, result: Any) -> None:  # noqa: B027 - optional hook
        """Run after a successful attempt."""


class _EngineStep(BaseStepExecutor):
    """Executor for one of the engine's built-in step types, such as shell or http."""

    type = ""

    async def execute(self, context: Any) -> Any:
        engine = WorkflowEngine(1)
        engine.add_spec(WorkflowSpec("step", steps=(StepSpec("step", self.type, config=self.config),)))
        result = (await engine.execute_workflow("step")).raise_for_status()
        return result.results["step"]


class StepExecutorFactory:
    """Registry of executor classes by step type."""

    _classes: ClassVar[dict[str, type[BaseStepExecutor]]] = {}

    @classmethod
    def register(cls, step_type: str, executor: type[BaseStepExecutor]) -> None:
        """Register the executor class for a step type, replacing any previous one."""
        cls._classes[step_type] = executor

    @classmethod
    def create(cls, step_type: str, config: Mapping[str, Any] | None = None) -> BaseStepExecutor:
        """Create an executor for a registered or built-in step type.

        Raise UserError if the type is unknown, and ValueError if the executor rejects `config`.
        """
        executor_class = cls._classes.get(step_type)
        if executor_class is None:
            factory.StepExecutorFactory.executor_class(step_type)
            executor_class = type("EngineStep", (_EngineStep,), {"type": step_type})
        executor = executor_class(config)
        if executor.validate_config() is False:
            raise ValueError(f"invalid config for step type {step_type!r}: {executor.config!r}")
        return executor


class ErrorClassifier:
    """Classifier that maps errors to categories such as connection, timeout or validation."""

    def __init__(self) -> None:
        self._classifier = Classifier()

    def classify(self, error: BaseException) -> str:
        """Return the error's category, which determines whether it is retried."""
        return self._classifier.classify(error).error_class


class RetryManager:
    """Step runner that retries according to a `RetryConfig`."""

    def __init__(self) -> None:
        self._classifier = Classifier()

    async def execute_with_retry(self, executor: BaseStepExecutor, context: Any, config: RetryConfig) -> Any:
        """Execute a step until it succeeds and return its result. Raise the last error if no retry is allowed."""
        start_time, failures = monotonic(), 0
        while True:
            try:
                await executor.pre_execute(context)
                result = await executor.execute(context)
                await executor.post_execute(context, result)
                return result
            except Exception as error:
                failures += 1
                failure = self._classifier.classify(error, unix_ms() / 1000)
                delay_s = config.decide(failure, failures, monotonic() - start_time, None, random.random)
                if delay_s is None:
                    raise
            await anyio.sleep(delay_s)

    def calculate_delay(self, attempt: int, config: RetryConfig) -> float:
        """Return the delay in seconds after the given failed attempt, counting from 1."""
        return config.delay_s(max(int(attempt), 1), random.random)

    def is_retryable_error(self, error: BaseException, config: RetryConfig) -> bool:
        """Return whether `config` allows a retry after this error."""
        return config.decide(self._classifier.classify(error), 0, 0.0, None, random.random) is not None
