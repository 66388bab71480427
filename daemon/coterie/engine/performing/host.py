"""Runs the steps of executions: gives each what its type needs, and tells what came of it."""

from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from typing import Any, Final

import anyio
import anyio.from_thread
from anyio.abc import TaskGroup

from coterie.engine import templates
from coterie.engine.context import CONTEXT, ExecutionContext
from coterie.engine.failures import ConfigurationFailure, ExitFailed, Failure, StepFailed, as_exception
from coterie.engine.functions.iterators import gathered, without_iterators
from coterie.engine.functions.threads import call_in_thread
from coterie.engine.functions.values import as_json
from coterie.engine.log import log
from coterie.engine.model import Json, StepSpec
from coterie.engine.performing.clock import MS
from coterie.engine.performing.execution import LiveExecution, is_cancelled
from coterie.engine.performing.loop_watch import LoopWatch, Overdue
from coterie.engine.performing.results import NeededResults
from coterie.engine.performing.state import AttemptResult, Core, ExecutionState, Expanded, Failed, Returned, RunningStep
from coterie.engine.performing.submissions import Submissions
from coterie.engine.performing.time_limits import TimeLimits
from coterie.engine.performing.waiting import answer_to, next_signal, wait_out
from coterie.engine.steps.executor import Chosen, Expand, Resources, StepCall, StepExecutor
from coterie.engine.steps.factory import StepExecutorFactory
from coterie_protocols.workflow.expressions import ExpressionError, to_boolean

CONFIGS_MAX: Final = 1024
BLOCKS: Final = "an async function that blocks holds up all steps, and cannot time out; write it without async"
_TEXT: Final = frozenset({str})


def _ignored(_: str) -> None:
    """Compensations and conditions have no heartbeat."""


class ExecutionHost:
    """Runs the steps of executions: implements `StepRunner` for these, and `Services` for executors."""

    def __init__(self, core: Core, tasks: TaskGroup, submissions: Submissions, watch: LoopWatch) -> None:
        self.core = core
        self._watch = watch
        self.tasks = tasks
        self.submissions = submissions
        self._resources = Resources(tasks, core.settings)
        self._executors: dict[str, StepExecutor[Any]] = {}
        self._configs: dict[tuple[Any, ...], Any] = {}

    # --- what executions ask for ---

    def executor(self, type_: str) -> StepExecutor[Any]:
        """The one executor of that type. Raises UnknownStepType."""
        executor = self._executors.get(type_)
        if executor is None:
            executor = self._executors[type_] = StepExecutorFactory.executor_class(type_)(self)
        return executor

    def takes_no_room(self, step_type: str) -> bool:
        """Do steps of that type only wait?"""
        return self.executor(step_type).waits

    async def attempt(self, live: ExecutionState, running: RunningStep) -> AttemptResult:
        """Runs one attempt; what it raises is classified, and tried again where the step's retries say so."""
        limit = TimeLimits(live, running)
        told = limit.told if limit.any else running.told
        context = self._context(live, running.position, running.spec, running.attempt, running.retries, told)
        CONTEXT.set(context)
        try:
            value = await self._execute(live, running, context, limit)
        except Exception as error:  # noqa: BLE001 - a step may raise anything; the classifier says what it means
            return self._failed(live, running, error)
        finally:
            self.core.output.ended(live.record, running.spec.id, running.attempt)
        if isinstance(value, Chosen):
            return Returned(value.value if value.value is not None else value.arm, value.arm)
        return Expanded(value.items) if isinstance(value, Expand) else Returned(value)

    async def compensate(self, live: ExecutionState, position: int) -> Failure | None:
        """Undoes a completed step, with the retries of its compensation; returns how that failed."""
        step = live.steps.spec(position)
        undo = step.compensate
        assert undo is not None
        failures = 0
        while True:
            context = self._context(live, position, undo, failures + 1, failures)
            CONTEXT.set(context)
            results = {**self._results(live, position), step.id: live.results.get(position)}
            try:
                with anyio.fail_after(undo.timeout_s):
                    await self._call(live, undo, context, results, failures + 1)
                return None
            except Exception as error:  # noqa: BLE001 - as above
                failure = self.core.classify(error)
            failures += 1
            delay_s = undo.retry.decide(failure, failures, 0.0, undo.total_timeout_s, self.core.chance)
            if delay_s is None:
                return failure
            await anyio.sleep(delay_s)

    def condition(self, live: ExecutionState, position: int, source: str) -> bool:
        """Evaluates a step's `if`. Raises StepFailed."""
        step = live.steps.spec(position)
        context = self._context(live, position, step, 0, 0)
        try:
            return to_boolean(
                templates.evaluate_condition(source, templates.contexts(context, self._results(live, position)))
            )
        except ExpressionError as error:
            raise StepFailed(str(error), "configuration") from None

    def outputs(self, live: ExecutionState) -> dict[str, Json]:
        """The outputs of an execution that has ended: of its `output` steps, and those that the workflow names."""
        outputs: dict[str, Json] = {}
        for position, step in enumerate(live.spec.steps):
            if step.type == "output" and live.machine.state(position) == "completed":
                outputs |= live.results.get(position) or {}
        if live.spec.outputs:
            step = StepSpec(id="outputs", type="output", needs=tuple(live.graph.ids))
            context = self._context(live, None, step, 0, 0)
            known = templates.contexts(context, {})
            for name, source in live.spec.outputs.items():
                try:
                    outputs[name] = templates.evaluate(source, known)
                except ExpressionError:
                    outputs[name] = None  # of a run that failed before there was anything to tell
        return outputs

    # --- Services ---

    def function(self, name: str) -> Callable[..., Any] | None:
        """The function registered under that name."""
        context = CONTEXT.get(None)  # executors may ask outside of an attempt too
        live = None if context is None else self.submissions.live.get(context.execution_id)
        try:
            return (self.core.functions if live is None else live.functions)[name]
        except KeyError:
            return None

    async def run_function(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Calls it: async in this loop, sync in a bounded thread pool, with the execution context set.

        A thread cannot be stopped: where its step is cancelled it runs on, and what it returns is dropped.
        """
        if iscoroutinefunction(function):
            value = without_iterators(await function(*args, **kwargs))
        else:
            value = await call_in_thread(lambda: without_iterators(function(*args, **kwargs)), self._threads())
            if isawaitable(value):
                value = without_iterators(await value)
        return await gathered(value) if isinstance(value, AsyncIterator) else value

    @property
    def resources(self) -> Resources:
        """The resources that executors share."""
        return self._resources

    async def ask(self, call: StepCall[Any], form: Mapping[str, Json], deadline_s: float | None) -> Json:
        """Keeps the question and waits for its answer. Raises TimeoutError."""
        return await answer_to(self._live(call), call.step.id, form, deadline_s)

    async def wait_signal(self, call: StepCall[Any], name: str) -> Json:
        """The data of the next signal of that name that no step has had yet."""
        return await next_signal(self._live(call), call.step.id, name)

    async def wait_until(self, call: StepCall[Any], seconds: float) -> None:
        """Returns that long after the step first waited."""
        await wait_out(self._live(call), call.step.id, seconds)

    async def wait_execution(self, id_: str) -> Mapping[str, Json]:
        """Waits for the end of another execution."""
        return await self.submissions.wait(id_)

    async def run_workflow(self, call: StepCall[Any], workflow: Json, inputs: Mapping[str, Json]) -> Mapping[str, Json]:
        """Runs a workflow as an execution of its own."""
        return await self.submissions.run_below(self._live(call), call.idempotency_key, workflow, inputs, self)

    # --- one attempt ---

    async def _execute(
        self, live: ExecutionState, running: RunningStep, context: ExecutionContext, limit: TimeLimits
    ) -> Any:
        call = self._call(live, running.spec, context, self._results(live, running.position), running.attempt)
        self._watch.begin(call, running, limit)
        try:
            if not limit.any:
                return await call
            with anyio.CancelScope(deadline=limit.deadline) as scope:
                limit.scope = scope
                value = await call
                if anyio.current_time() > limit.deadline:  # nothing could end it in time
                    log.warning("%s %s: %s", running.spec.id, limit.sentence(), BLOCKS)
                return value
            raise StepFailed(limit.sentence(), "timeout")
        finally:
            self._watch.end(call)

    async def _call(
        self,
        live: ExecutionState,
        step: StepSpec,
        context: ExecutionContext,
        results: Mapping[str, Json],
        attempt: int,
    ) -> Any:
        executor = self.executor(step.type)
        call = StepCall(
            step=step,
            config=self._config(step, context, results),
            results=results if step.type == "process" else _seen(results),
            context=context,
            attempt=attempt,
            idempotency_key=context.idempotency_key,
            log=partial(self.core.output.line, live.record, step.id, attempt),
            progress=context.progress,
        )
        try:
            return await executor.execute(call)
        except Exception:
            raise
        except Overdue as error:
            raise StepFailed(str(error), "timeout", detail="") from None
        except BaseException as error:
            # Who is cancelled may fail while it cleans up. Under trio both come out together, and what is left when the
            # cancellation has done its work would end the execution.
            passing = _passing_part(error)
            if passing is not None:
                raise passing from None
            raise as_exception(error) from error

    def _config(self, step: StepSpec, context: ExecutionContext, results: Mapping[str, Json]) -> Any:
        """The step's checked configuration. Many steps have the same, without templates: it is made once for them."""
        key = (step.type, *step.config.items()) if {*map(type, step.config.values())} <= _TEXT else None
        known = None if key is None else self._configs.get(key)
        if known is None:
            known = StepExecutorFactory.prepare(
                step, lambda: templates.contexts(context, results, as_values=step.type == "map")
            )
            if key is not None and templates.is_fixed(step.config) and len(self._configs) < CONFIGS_MAX:
                self._configs[key] = known
        return known

    def _failed(self, live: ExecutionState, running: RunningStep, error: Exception) -> AttemptResult:
        failure = self.core.classify(error)
        if failure.type_name != ExitFailed.__name__:  # what a program wrote is in the log already
            for line in failure.detail.splitlines():
                self.core.output.line(live.record, running.spec.id, running.attempt, line)
        now_ms = live.clock.now_ms()
        elapsed_s = (now_ms - live.first_started_ms(running.position)) / MS
        step = running.spec
        delay_s = step.retry.decide(failure, running.retries + 1, elapsed_s, step.total_timeout_s, self.core.chance)
        if delay_s is not None:
            return Failed(failure, now_ms + int(delay_s * MS))
        retries = step.retry.max_attempts > 1
        return Failed(failure, None, step.retry.why_no_retry(failure, running.retries + 1) if retries else "")

    def _results(self, live: ExecutionState, position: int) -> Mapping[str, Json]:
        """The results of a step's completed needs."""
        root = live.steps.root(position)
        ids, state = live.graph.ids, live.machine.state
        positions = {ids[need]: need for need in live.graph.needs[root] if state(need) == "completed"}
        return NeededResults(
            positions, live.results.get if root == position else partial(live.results.get_shared, root)
        )

    def _context(
        self,
        live: ExecutionState,
        position: int | None,
        step: StepSpec,
        attempt: int,
        retries: int,
        progress: Callable[[str], None] = _ignored,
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

    def _live(self, call: StepCall[Any]) -> LiveExecution:
        return self.submissions.live[call.context.execution_id]

    def _threads(self) -> anyio.CapacityLimiter:
        if self.core.threads is None:
            self.core.threads = anyio.CapacityLimiter(self.core.settings.threads_max)
        return self.core.threads


def _passing_part(error: BaseException) -> BaseException | None:
    """The part of an error that is not the step's own: the end of the program, or that somebody stopped the step."""
    kinds: tuple[type[BaseException], ...] = (KeyboardInterrupt, GeneratorExit)
    if is_cancelled():
        kinds = (*kinds, anyio.get_cancelled_exc_class())
    if isinstance(error, BaseExceptionGroup):
        return error.split(kinds)[0]
    return error if isinstance(error, kinds) else None


def _seen(results: Mapping[str, Any]) -> dict[str, Any]:
    """The results for steps that are no Python functions: as JSON, where there is any."""
    seen: dict[str, Any] = {}
    for step, value in results.items():
        try:
            seen[step] = as_json(value)
        except ConfigurationFailure:
            seen[step] = value  # the step says so if it uses this one
    return seen
