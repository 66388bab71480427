"""Runs step attempts: provides executors with their services and reports each attempt's result."""

import json
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from typing import Any, Final

import anyio
import anyio.from_thread
from anyio.abc import TaskGroup

from coterie.engine import templates
from coterie.engine.context import CONTEXT, ExecutionContext
from coterie.engine.executor.clock import MS
from coterie.engine.executor.execution import LiveExecution, is_cancelled
from coterie.engine.executor.loop_watchdog import BlockingStepTimeout, LoopWatchdog
from coterie.engine.executor.results import DependencyResults
from coterie.engine.executor.state import (
    AttemptExpanded,
    AttemptFailed,
    AttemptResult,
    AttemptReturned,
    EngineCore,
    ExecutionState,
    RunningStep,
)
from coterie.engine.executor.submissions import Submissions
from coterie.engine.executor.time_limits import TimeLimits
from coterie.engine.executor.waits import sleep_durably, wait_for_answer, wait_for_signal
from coterie.engine.failures import ConfigurationFailure, ExitFailed, Failure, StepFailed, convert_to_exception
from coterie.engine.functions.iterators import collect_async_items, materialize_iterators
from coterie.engine.functions.threads import call_in_thread
from coterie.engine.functions.values import as_json
from coterie.engine.log import log
from coterie.engine.model import Json, StepSpec
from coterie.engine.steps.executor import Chosen, Expand, OnLoaded, Resources, StepCall, StepExecutor
from coterie.engine.steps.factory import StepExecutorFactory
from coterie.lists.host_names import find_host
from coterie_protocols.workflow.expressions import ExpressionError, to_boolean

CONFIGS_MAX: Final = 1024
IMPORT_S_MAX: Final = 3600.0
"""How long a pilot may take to import a module, which can load a model, before the timeouts of its item begin."""
BLOCKING_HINT: Final = (
    "an async function that blocks stalls all other steps and cannot time out; make it a regular (non-async) function"
)
_STRING_TYPES: Final = frozenset({str})


def _ignore_progress(_: str) -> None:
    """Discard a progress report. Compensations and conditions have no heartbeat."""


class ExecutionHost:
    """Implements `StepRunner` for executions and the services that step executors use."""

    def __init__(self, core: EngineCore, tasks: TaskGroup, submissions: Submissions, watchdog: LoopWatchdog) -> None:
        self.core = core
        self._watchdog = watchdog
        self.tasks = tasks
        self.submissions = submissions
        self._resources = Resources(tasks, core.settings)
        self._executors: dict[str, StepExecutor[Any]] = {}
        self._configs: dict[tuple[Any, ...], Any] = {}

    # --- StepRunner ---

    def get_executor(self, type_: str) -> StepExecutor[Any]:
        """Return the shared executor for a step type. Raise UnknownStepType if there is none."""
        executor = self._executors.get(type_)
        if executor is None:
            executor = self._executors[type_] = StepExecutorFactory.executor_class(type_)(self)
        return executor

    def set_executor(self, type_: str, executor: StepExecutor[Any]) -> None:
        """Use another executor than the registered one for a step type."""
        self._executors[type_] = executor

    def share_resources(self, core: EngineCore, submissions: Submissions) -> "ExecutionHost":
        """Return a host for another engine that uses this one's workers. It must not outlive this host."""
        host = ExecutionHost(core, self.tasks, submissions, self._watchdog)
        host._resources = self._resources
        return host

    def with_resources(self, resources: Resources) -> "ExecutionHost":
        """Return a host for the same engine that has its own workers. It must not outlive this host."""
        host = self.share_resources(self.core, self.submissions)
        host._resources = resources
        return host

    def is_wait_only(self, step_type: str) -> bool:
        """Return whether steps of this type only wait, and so need no slot."""
        return self.get_executor(step_type).waits

    async def run_attempt(self, live: ExecutionState, running: RunningStep) -> AttemptResult:
        """Run one attempt. If it raises, classify the error and schedule a retry if the step's policy allows one."""
        is_paced_in_worker = self._is_paced_in_worker(live, running.spec)
        if not is_paced_in_worker:
            await live.pacer.wait(running.spec, _find_host(live, running))
        limit = TimeLimits(live, running)
        on_loaded = None
        if is_paced_in_worker:
            limit.postpone(IMPORT_S_MAX)
            on_loaded = partial(_wait_for_turn, live, running, limit)
        heartbeat = limit.heartbeat if limit.has_timeout else running.heartbeat
        context = self._build_context(live, running.position, running.spec, running.attempt, running.retries, heartbeat)
        CONTEXT.set(context)
        try:
            if running.spec.state:
                from coterie.engine.executor.step_state import enter_state  # lazy: few steps have one

                async with enter_state(self.core.settings, running.spec.state, context) as context:
                    value = await self._execute(live, running, context, limit, on_loaded)
            else:
                value = await self._execute(live, running, context, limit, on_loaded)
        except Exception as error:  # noqa: BLE001 - a step may raise anything; the classifier interprets it
            return self._build_failed_result(live, running, error)
        finally:
            self.core.output.ended(live.record, running.spec.id, running.attempt)
        if isinstance(value, Chosen):
            return AttemptReturned(value.value if value.value is not None else value.arm, value.arm)
        return AttemptExpanded(value.items) if isinstance(value, Expand) else AttemptReturned(value)

    async def compensate(self, live: ExecutionState, position: int) -> Failure | None:
        """Run a completed step's compensation, with retries. Return the failure, or None on success."""
        step = live.steps.spec(position)
        compensation = step.compensate
        assert compensation is not None
        failures = 0
        while True:
            context = self._build_context(live, position, compensation, failures + 1, failures)
            CONTEXT.set(context)
            results = {**self._get_dependency_results(live, position), step.id: live.results.get(position)}
            try:
                with anyio.fail_after(compensation.timeout_s):
                    await self._call(live, compensation, context, results, failures + 1)
                return None
            except Exception as error:  # noqa: BLE001 - a compensation may raise anything
                failure = self.core.classify(error)
            failures += 1
            delay_s = compensation.retry.decide(failure, failures, 0.0, compensation.total_timeout_s, self.core.rng)
            if delay_s is None:
                return failure
            await anyio.sleep(delay_s)

    def evaluate_condition(self, live: ExecutionState, position: int, source: str) -> bool:
        """Evaluate a step's `if`. Raise StepFailed if the expression is invalid."""
        step = live.steps.spec(position)
        context = self._build_context(live, position, step, 0, 0)
        try:
            return to_boolean(
                templates.evaluate_condition(
                    source, templates.build_contexts(context, self._get_dependency_results(live, position))
                )
            )
        except ExpressionError as error:
            raise StepFailed(str(error), "configuration") from None

    def collect_outputs(self, live: ExecutionState) -> dict[str, Json]:
        """Return the outputs of a finished execution: those of its `output` steps and those the workflow declares."""
        outputs: dict[str, Json] = {}
        for position, step in enumerate(live.spec.steps):
            if step.type == "output" and live.machine.state(position) == "completed":
                outputs |= live.results.get(position) or {}
        if live.spec.outputs:
            step = StepSpec(id="outputs", type="output", needs=tuple(live.graph.ids))
            context = self._build_context(live, None, step, 0, 0)
            contexts = templates.build_contexts(context, {})
            for name, source in live.spec.outputs.items():
                try:
                    outputs[name] = templates.evaluate(source, contexts)
                except ExpressionError:
                    outputs[name] = None  # the run failed before this output was available
        return outputs

    # --- Services ---

    def function(self, name: str) -> Callable[..., Any] | None:
        """Return the function registered under `name`, or None."""
        context = CONTEXT.get(None)  # executors may also call this outside of an attempt
        live = None if context is None else self.submissions.live.get(context.execution_id)
        try:
            return (self.core.functions if live is None else live.functions)[name]
        except KeyError:
            return None

    async def run_function(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a function with the execution context set.

        Async functions run in this event loop, and others in a bounded thread pool. A thread cannot be stopped: if its
        step is cancelled, the thread keeps running and its result is discarded.
        """
        if iscoroutinefunction(function):
            value = materialize_iterators(await function(*args, **kwargs))
        else:
            value = await call_in_thread(
                lambda: materialize_iterators(function(*args, **kwargs)), self._get_thread_limiter()
            )
            if isawaitable(value):
                value = materialize_iterators(await value)
        return await collect_async_items(value) if isinstance(value, AsyncIterator) else value

    @property
    def resources(self) -> Resources:
        """The resources shared by all executors."""
        return self._resources

    async def ask(self, call: StepCall[Any], form: Mapping[str, Json], deadline_s: float | None) -> Json:
        """Record an input request and wait for the answer. Raise TimeoutError at the deadline."""
        return await wait_for_answer(self._get_execution(call), call.step.id, form, deadline_s)

    async def wait_signal(self, call: StepCall[Any], name: str) -> Json:
        """Wait for the next signal named `name` that no other step has received, and return its data."""
        return await wait_for_signal(self._get_execution(call), call.step.id, name)

    async def wait_until(self, call: StepCall[Any], seconds: float) -> None:
        """Wait until `seconds` have passed since the step first started waiting."""
        await sleep_durably(self._get_execution(call), call.step.id, seconds)

    async def wait_execution(self, id_: str) -> Mapping[str, Json]:
        """Wait for another execution to finish."""
        return await self.submissions.wait(id_)

    async def run_workflow(self, call: StepCall[Any], workflow: Json, inputs: Mapping[str, Json]) -> Mapping[str, Json]:
        """Run a workflow as a child execution."""
        return await self.submissions.run_child(self._get_execution(call), call.idempotency_key, workflow, inputs, self)

    # --- one attempt ---

    def _is_paced_in_worker(self, live: ExecutionState, step: StepSpec) -> bool:
        """Calls that took their turns before their workers had started would all begin at once."""
        is_paced = bool(step.rate or step.host_rate) or live.pacer.is_in_pilot
        return (
            is_paced and self.core.settings.isolate_functions and step.type == "process" and "function" in step.config
        )

    async def _execute(
        self,
        live: ExecutionState,
        running: RunningStep,
        context: ExecutionContext,
        limit: TimeLimits,
        on_loaded: OnLoaded | None,
    ) -> Any:
        call = self._call(
            live,
            running.spec,
            context,
            self._get_dependency_results(live, running.position),
            running.attempt,
            on_loaded,
        )
        self._watchdog.register(call, running, limit)
        try:
            if not limit.has_timeout:
                return await call
            with anyio.CancelScope(deadline=limit.deadline) as scope:
                limit.scope = scope
                value = await call
                if anyio.current_time() > limit.deadline:  # the step blocked, so it could not be cancelled in time
                    log.warning("%s %s: %s", running.spec.id, limit.describe_timeout(), BLOCKING_HINT)
                return value
            raise StepFailed(limit.describe_timeout(), "timeout")
        finally:
            self._watchdog.unregister(call)

    async def _call(
        self,
        live: ExecutionState,
        step: StepSpec,
        context: ExecutionContext,
        results: Mapping[str, Json],
        attempt: int,
        on_loaded: OnLoaded | None = None,
    ) -> Any:
        executor = self.get_executor(step.type)
        call = self._build_call(live, step, context, results, attempt, on_loaded)
        try:
            return await executor.execute(call)
        except Exception:
            raise
        except BlockingStepTimeout as error:
            raise StepFailed(str(error), "timeout", detail="") from None
        except BaseException as error:
            # A cancelled step may fail during cleanup. Trio raises both exceptions as a group, and the error that
            # remains after the cancellation is handled would abort the execution.
            interruption = _extract_interruption(error)
            if interruption is not None:
                raise interruption from None
            raise convert_to_exception(error) from error

    def build_first_call(self, live: ExecutionState, position: int) -> StepCall[Any]:
        """Return the call of a step's first attempt without making it. Raise StepFailed."""
        step = live.steps.spec(position)
        context = self._build_context(live, position, step, 1, 0)
        return self._build_call(live, step, context, self._get_dependency_results(live, position), 1, None)

    def _build_call(
        self,
        live: ExecutionState,
        step: StepSpec,
        context: ExecutionContext,
        results: Mapping[str, Json],
        attempt: int,
        on_loaded: OnLoaded | None,
    ) -> StepCall[Any]:
        return StepCall(
            step=step,
            config=self._get_shared_config(live, step, context, results),
            results=results if step.type == "process" else _to_json_results(results),
            context=context,
            attempt=attempt,
            idempotency_key=context.idempotency_key,
            log=partial(self.core.output.line, live.record, step.id, attempt),
            progress=context.progress,
            on_loaded=on_loaded,
        )

    def _get_shared_config(
        self, live: ExecutionState, step: StepSpec, context: ExecutionContext, results: Mapping[str, Json]
    ) -> Any:
        """The items of a map get one object, so that a large argument is checked once, and sent once to each worker."""
        if id(step.config) in live.item_configs:
            return live.item_configs[id(step.config)][1]
        config = self._get_config(step, context, results)
        if context.index is not None and step.type == "process" and templates.is_fixed(step.config):
            live.item_configs[id(step.config)] = step.config, config
        return config

    def _get_config(self, step: StepSpec, context: ExecutionContext, results: Mapping[str, Json]) -> Any:
        """Return the step's validated configuration. Configurations without templates are cached across steps."""
        key = (step.type, *step.config.items()) if {*map(type, step.config.values())} <= _STRING_TYPES else None
        config = None if key is None else self._configs.get(key)
        if config is None:
            config = StepExecutorFactory.prepare(
                step, lambda: templates.build_contexts(context, results, as_values=step.type == "map")
            )
            if key is not None and templates.is_fixed(step.config) and len(self._configs) < CONFIGS_MAX:
                self._configs[key] = config
        return config

    def _build_failed_result(self, live: ExecutionState, running: RunningStep, error: Exception) -> AttemptResult:
        failure = self.core.classify(error)
        if failure.retry_after_s:
            live.pacer.pause(running.spec, failure.retry_after_s, _find_host(live, running))
        if failure.type_name != ExitFailed.__name__:  # the program's output is already in the log
            for line in failure.detail.splitlines():
                self.core.output.line(live.record, running.spec.id, running.attempt, line)
        now_ms = live.clock.now_ms()
        elapsed_s = (now_ms - live.get_first_attempt_ms(running.position)) / MS
        step = running.spec
        delay_s = step.retry.decide(failure, running.retries + 1, elapsed_s, step.total_timeout_s, self.core.rng)
        if delay_s is not None:
            return AttemptFailed(failure, now_ms + int(delay_s * MS))
        retries = step.retry.max_attempts > 1
        return AttemptFailed(failure, None, step.retry.why_no_retry(failure, running.retries + 1) if retries else "")

    def _get_dependency_results(self, live: ExecutionState, position: int) -> Mapping[str, Json]:
        """Return the results of a step's completed dependencies."""
        root = live.steps.root(position)
        ids, state = live.graph.ids, live.machine.state
        positions = {ids[need]: need for need in live.graph.needs[root] if state(need) == "completed"}
        return DependencyResults(
            positions, live.results.get if root == position else partial(live.results.get_shared, root)
        )

    def _build_context(
        self,
        live: ExecutionState,
        position: int | None,
        step: StepSpec,
        attempt: int,
        retries: int,
        progress: Callable[[str], None] = _ignore_progress,
    ) -> ExecutionContext:
        item, index = (None, None) if position is None else live.steps.item(position)
        record = live.record
        return ExecutionContext(
            workflow_id=record.workflow,
            execution_id=record.id,
            submitter=record.submitter,
            step_id=step.id,
            attempt=attempt,
            retry_count=retries,
            idempotency_key=f"{record.id}/{step.id}",
            inputs=record.inputs,
            variables=live.spec.variables,
            run=live.reader,
            item=item,
            index=index,
            source_dir=self.submissions.source_dir(record),
            work_dir=self.submissions.work_dir(record),
            progress=progress,
        )

    def _get_execution(self, call: StepCall[Any]) -> LiveExecution:
        return self.submissions.live[call.context.execution_id]

    def _get_thread_limiter(self) -> anyio.CapacityLimiter:
        if self.core.threads is None:
            self.core.threads = anyio.CapacityLimiter(self.core.settings.threads_max)
        return self.core.threads


def _find_host(live: ExecutionState, running: RunningStep) -> str:
    if not running.spec.host_rate:
        return ""
    item, index = live.steps.item(running.position)
    return find_host(json.dumps(dict(running.spec.config) if index is None else item, ensure_ascii=False, default=str))


async def _wait_for_turn(live: ExecutionState, running: RunningStep, limit: TimeLimits) -> None:
    limit.postpone(float("inf"))
    await live.pacer.wait(running.spec, _find_host(live, running))
    limit.restart()


def _extract_interruption(error: BaseException) -> BaseException | None:
    """Return the part of an error that signals program exit or cancellation rather than a step failure."""
    kinds: tuple[type[BaseException], ...] = (KeyboardInterrupt, GeneratorExit)
    if is_cancelled():
        kinds = (*kinds, anyio.get_cancelled_exc_class())
    if isinstance(error, BaseExceptionGroup):
        return error.split(kinds)[0]
    return error if isinstance(error, kinds) else None


def _to_json_results(results: Mapping[str, Any]) -> dict[str, Any]:
    """Convert results to JSON where possible, for steps that are not Python functions."""
    converted: dict[str, Any] = {}
    for step, value in results.items():
        try:
            converted[step] = as_json(value)
        except ConfigurationFailure:
            converted[step] = value  # the step reports an error if it uses this result
    return converted
