"""A harness with fake engine services, for testing step executors."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar

import anyio

from coterie.engine.context import ExecutionContext
from coterie.engine.model import Json, StepSpec, StepState
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.executor import Chosen, Expand, Resources, StepCall
from coterie.engine.steps.factory import StepExecutorFactory
from coterie.engine.templates import build_contexts

BACKENDS = ("asyncio", "trio")
TIMEOUT_S = 60.0

T = TypeVar("T")


def run_with_timeout(main: Callable[[], Awaitable[T]], backend: str) -> T:
    """Run a test's coroutine on a backend, failing after TIMEOUT_S."""

    async def run_bounded() -> T:
        with anyio.fail_after(TIMEOUT_S):
            return await main()

    try:
        return anyio.run(run_bounded, backend=backend)
    except BaseExceptionGroup as group:
        raise _unwrap_error(group) from None


def _unwrap_error(error: BaseException) -> BaseException:
    """Unwrap a single error from the exception groups of the test's task groups."""
    inner: tuple[BaseException, ...] = getattr(error, "exceptions", ())
    return _unwrap_error(inner[0]) if len(inner) == 1 else error


@dataclass
class FakeRun:
    """An execution in which the steps in `results` have completed. `states` overrides the state of a step."""

    results: Mapping[str, Json] = field(default_factory=dict[str, Json])
    states: Mapping[str, StepState] = field(default_factory=dict[str, StepState])
    needs_by_step: Mapping[str, tuple[str, ...]] = field(default_factory=dict[str, tuple[str, ...]])

    def needs(self, step: str) -> tuple[str, ...]:
        return self.needs_by_step[step]

    def state(self, step: str) -> StepState:
        return (
            self.states[step]
            if step in self.states
            else "completed"
            if step in self.results
            else _raise_key_error(step)
        )

    def result(self, step: str) -> Json:
        return self.results.get(step)

    def parallel_results(self, step: str) -> list[Json]:
        return []

    def errors(self, step: str | None) -> list[Mapping[str, Json]]:
        return []

    def plan(self) -> Mapping[str, Json]:
        return {}


def _raise_key_error(step: str) -> StepState:
    raise KeyError(step)


def make_step_context(run: FakeRun, step: str = "it", **changes: Any) -> ExecutionContext:
    """Return the context for a step's first attempt."""
    values: dict[str, Any] = {
        "workflow_id": "flow",
        "execution_id": "ex-1",
        "submitter": "ada",
        "step_id": step,
        "attempt": 1,
        "retry_count": 0,
        "idempotency_key": f"ex-1/{step}",
        "inputs": {},
        "variables": {},
        "run": run,
    }
    return ExecutionContext(**{**values, **changes})


class FakeServices:
    """Provides the engine's services to an executor and records the calls."""

    def __init__(self, resources: Resources) -> None:
        self.resources = resources
        self.answers: list[Json | Exception] = []
        self.forms: list[tuple[Mapping[str, Json], float | None]] = []
        self.signals: dict[str, Json] = {}
        self.waits: list[float] = []
        self.waits_finish = True
        self.executions: dict[str, Mapping[str, Json]] = {}
        self.workflow_calls: list[tuple[Json, Mapping[str, Json]]] = []
        self.sub_run: Mapping[str, Json] = {"id": "ex-2", "state": "completed", "outputs": {}}

    def function(self, name: str) -> Callable[..., Any] | None:
        return None

    async def run_function(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    async def ask(self, call: StepCall[Any], form: Mapping[str, Json], deadline_s: float | None) -> Json:
        self.forms.append((form, deadline_s))
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def wait_signal(self, call: StepCall[Any], name: str) -> Json:
        if name not in self.signals:
            await anyio.sleep_forever()
        return self.signals[name]

    async def wait_until(self, call: StepCall[Any], seconds: float) -> None:
        self.waits.append(seconds)
        if not self.waits_finish:
            await anyio.sleep_forever()

    async def wait_execution(self, id_: str) -> Mapping[str, Json]:
        return self.executions[id_]

    async def run_workflow(self, call: StepCall[Any], workflow: Json, inputs: Mapping[str, Json]) -> Mapping[str, Json]:
        self.workflow_calls.append((workflow, inputs))
        return self.sub_run


@dataclass
class StepReports:
    """The log lines and progress messages that a step reported."""

    lines: list[str] = field(default_factory=list[str])
    progress: list[str] = field(default_factory=list[str])


@dataclass
class StepHarness:
    """Executes steps as the engine does: renders templates, validates the configuration and calls the executor."""

    services: FakeServices
    run: FakeRun = field(default_factory=FakeRun)
    reports: StepReports = field(default_factory=StepReports)

    async def execute(self, type_: str, config: Mapping[str, Json], **context: Any) -> Json | Chosen | Expand:
        """Execute one attempt of step `it`, which needs all steps of the run."""
        run = FakeRun(self.run.results, self.run.states, {"it": tuple(self.run.results)})
        step_context = make_step_context(run, **context)
        step = StepSpec("it", type_, needs=tuple(run.results), config=config)
        call = StepCall(
            step=step,
            config=StepExecutorFactory.prepare(step, lambda: build_contexts(step_context, run.results)),
            results=run.results,
            context=step_context,
            attempt=step_context.attempt,
            idempotency_key=step_context.idempotency_key,
            log=self.reports.lines.append,
            progress=self.reports.progress.append,
        )
        return await self.get_executor(type_).execute(call)

    def get_executor(self, type_: str) -> Any:
        """Return the cached executor for a step type."""
        executors: dict[str, Any] = self.__dict__.setdefault("executors", {})
        if type_ not in executors:
            executors[type_] = StepExecutorFactory.executor_class(type_)(self.services)
        return executors[type_]


def run_with_step_harness(
    scenario: Callable[[StepHarness], Awaitable[T]],
    backend: str,
    settings: EngineSettings | None = None,
    results: Mapping[str, Json] | None = None,
) -> T:
    """Call `scenario` with a harness whose run has these results. Close the resources and return its result."""

    async def main() -> T:
        outcomes: list[T] = []
        async with anyio.create_task_group() as tasks:
            resources = Resources(tasks, settings or EngineSettings())
            outcomes.append(await scenario(StepHarness(FakeServices(resources), FakeRun(results or {}))))
            tasks.cancel_scope.cancel()
        return outcomes[0]

    return run_with_timeout(main, backend)
