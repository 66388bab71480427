"""The workflow engine: registers functions and workflows, executes them, and resumes them after a crash."""

import os
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from datetime import date
from pathlib import Path
from types import TracebackType
from typing import Any, Literal, Self, cast
from uuid import UUID

import anyio

from coterie.engine import commands, explanations
from coterie.engine.admission.admission import StepAdmission
from coterie.engine.definition import Workflow
from coterie.engine.executor.host import ExecutionHost
from coterie.engine.executor.keys import require_same_call
from coterie.engine.executor.loop_watchdog import watch_loop
from coterie.engine.executor.plan_cache import build_validated_plan
from coterie.engine.executor.state import EngineCore, ExecutionObserver, NullOutputSink, OutputSink
from coterie.engine.executor.submissions import ExecutionRequest, Submissions
from coterie.engine.failures import Classifier
from coterie.engine.functions.location import check_not_importing
from coterie.engine.journal.port import ExecutionRecord, Journal
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.log import log
from coterie.engine.model import RUN_ENDED, InputSpec, Json, WorkflowSpec, validate_inputs
from coterie.engine.outcome import STORED_RESULT_NOTICE, StepResults, WorkflowResult, WorkflowStatus, build_status
from coterie.engine.planning.plan import ExecutionPlan
from coterie.engine.settings import EngineSettings
from coterie.engine.thread_lock import EngineThreadLock
from coterie_protocols.errors import UserError

Durability = Literal["strict", "relaxed", "none"]
ExecutionKey = str | int | UUID | date
"""The idempotency key of an execution, stored as a string. Examples: `key=order.id`, `key=date.today()`."""


class WorkflowEngine:
    """An engine that executes workflows in the current process, under asyncio or trio.

    `store` is the path of a journal file. With a store, finished steps survive a crash, and the execution can be
    continued with `resume` or by calling `execute_workflow` with the same `key`. Without one, nothing is persisted.
    `durability` controls how the journal is synced to disk.

    At most `max_concurrent_tasks` steps run at once across all executions, and synchronous functions run on up to
    `max_threads` threads. `resources` is the capacity that steps share, for example {"cpu": 4, "memory": 8e9}.
    Submissions beyond `queue_max` unfinished executions raise ExecutionQueueFull. `env` is the environment of steps and
    defaults to `os.environ`. If `settings` is given, it replaces these five arguments.

    Use the engine with `async with` to reuse its workers across executions. Otherwise each execution starts its own.
    """

    def __init__(
        self,
        max_concurrent_tasks: int = 10,
        store: str | os.PathLike[str] | None = None,
        *,
        durability: Durability = "strict",
        resources: Mapping[str, float] | None = None,
        queue_max: int = 1000,
        max_threads: int = 10,
        env: Mapping[str, str] | None = None,
        settings: EngineSettings | None = None,
        journal: Journal | None = None,
        output: OutputSink | None = None,
        observers: Sequence[ExecutionObserver] = (),
    ) -> None:
        self.settings = settings or EngineSettings(
            max_concurrent_tasks=max_concurrent_tasks,
            threads_max=max_threads,
            queue_max=queue_max,
            resources=dict(resources or {}),
            env=dict(os.environ if env is None else env),
        )
        self.core = EngineCore(
            settings=self.settings,
            journal=journal or _open_journal(store, durability, self.settings),
            durable=journal is not None or store is not None,
            admission=StepAdmission(
                self.settings.max_concurrent_tasks, self.settings.resources, ageing_s=self.settings.ageing_s
            ),
            classifier=Classifier(),
            observers=list(observers),
            output=output or NullOutputSink(),
        )
        self.submissions = Submissions(self.core)
        self._builders: dict[str, Workflow] = {}
        self._exit_stack = AsyncExitStack()
        self._closed = False
        self._host: ExecutionHost | None = None
        self._thread_lock = EngineThreadLock()

    @property
    def classifier(self) -> Classifier:
        """The error classifier. Add rules with, for example, `classifier.add(SomeError, "temporary")`."""
        return self.core.classifier

    # --- registration ---

    def register_function(self, name: str, function: Callable[..., Any]) -> None:
        """Register a sync or async function under the name that tasks use to refer to it."""
        self.core.functions[name] = self.core.registered[name] = function

    def create_workflow(
        self,
        id: str,
        name: str = "",
        *,
        inputs: Sequence[InputSpec] = (),
        variables: Mapping[str, Json] | None = None,
        outputs: Mapping[str, str] | None = None,
        max_parallel: int = 0,
        fail_fast: bool = False,
        timeout: float | None = None,
    ) -> Workflow:
        """Create an empty workflow and register it under `id`. See `Workflow` for the arguments."""
        workflow = Workflow(
            id,
            name,
            inputs=inputs,
            variables=variables,
            outputs=outputs,
            max_parallel=max_parallel,
            fail_fast=fail_fast,
            timeout=timeout,
        )
        return self.add_workflow(workflow)

    def add_workflow(self, workflow: Workflow) -> Workflow:
        """Register a workflow and its functions, and return it."""
        if not isinstance(workflow, Workflow):
            raise UserError(
                f"expected a Workflow, got {workflow!r}", "for a @workflow function, use add_workflow(etl.build(...))"
            )
        self._builders[workflow.id] = workflow
        self.core.workflow_functions[workflow.id] = workflow.functions
        return workflow

    def add_spec(self, spec: WorkflowSpec) -> None:
        """Register a workflow given as a WorkflowSpec, such as one read from a file."""
        self.submissions.workflows[spec.id] = spec

    def plan(self, workflow_id: str) -> ExecutionPlan:
        """Return the plan of a workflow without running it. Raise NotFound, or InvalidWorkflow listing all problems."""
        return build_validated_plan(self.spec(workflow_id))

    def spec(self, workflow_id: str) -> WorkflowSpec:
        """Return the spec of a registered workflow. Raise NotFound, or UserError if the ID is not a string."""
        if not isinstance(workflow_id, str):
            raise UserError(
                f"expected a workflow ID, got {workflow_id!r}",
                "pass workflow.id; to run a @workflow function, use `await etl.execute_on(engine, ...)`",
            )
        builder = self._builders.get(workflow_id)
        if builder is not None:
            for name, function in builder.functions.items():
                self.core.functions.setdefault(name, function)
            stays_here = self.core.storage_mode == "objects"
            self.submissions.workflows[workflow_id] = builder.spec(stays_here=stays_here)
        return self.submissions.get_workflow(workflow_id)

    # --- execution ---

    async def execute_workflow(
        self,
        workflow_id: str,
        inputs: Mapping[str, Json] | None = None,
        *,
        key: ExecutionKey | None = None,
        submitter: str = "",
        priority: float | None = None,
        retry: bool = False,
    ) -> WorkflowResult:
        """Run a registered workflow to completion and return its result.

        A `key` makes the call idempotent: an interrupted execution with that key is resumed, and a finished one returns
        its stored result. With `retry`, its failed and cancelled steps are retried first. If the workflow has changed
        since, the retry is a new execution that reuses the completed, unchanged steps. Otherwise, a key that was used
        with other inputs, arguments or steps is refused.

        Raise InvalidWorkflow, ExecutionQueueFull, DuplicateKey or UserError. Step failures are reported in the result,
        not raised.
        """
        async with self._lock_for_execution():
            planned = self.submissions.plans.plan_spec(self.spec(workflow_id))
            request = ExecutionRequest(
                planned.spec,
                inputs or {},
                key=None if key is None else str(key),
                submitter=submitter,
                priority=priority,
                planned=planned,
            )
            require_same_call(self.submissions, request, may_renew=retry)
            record = self.submissions.accept(request)
            if record.state not in ("failed", "cancelled"):
                return await self.perform(record)
            if not retry:
                log.warning(
                    "%s already ended as %s with key %r and was not run again; pass retry=True to retry it",
                    *(record.workflow, record.state, record.key),
                )
                return replace(self.result(record.id), reason=f"{record.reason} ({STORED_RESULT_NOTICE})", earlier=True)
            if record.plan_hash != planned.hash or record.inputs != validate_inputs(planned.spec, request.inputs):
                return await self.perform(commands.renew(self.submissions, record, request))
            return await self.retry_workflow(record.id)

    async def execute_built(
        self, workflow: Workflow, *, key: ExecutionKey | None = None, retry: bool = False
    ) -> WorkflowResult:
        """Register and run a workflow. Several threads may call this concurrently, even with the same workflow ID."""
        async with self._lock_for_execution():
            return await self.execute_workflow(self.add_workflow(workflow).id, key=key, retry=retry)

    async def perform(self, record: ExecutionRecord) -> WorkflowResult:
        """Run an accepted execution to completion, or wait for it if it is already running in this engine."""
        live = self.submissions.live.get(record.id)
        if live is not None:
            await live.ended.wait()
        elif record.state not in RUN_ENDED:
            async with self.hosting() as host:
                await self.submissions.run(record, host)
                return self.result(record.id)  # read now: without a store, only recent executions retain their objects
        return self.result(record.id)

    async def resume(self) -> list[WorkflowResult]:
        """Resume all unfinished executions in the store concurrently and return their results."""
        async with self._lock_for_execution():
            for workflow_id in self._builders:
                self.spec(workflow_id)
            records = [record for record in self.core.journal.unfinished() if record.id not in self.submissions.live]
            async with self.hosting() as host, anyio.create_task_group() as tasks:
                for record in records:
                    tasks.start_soon(self.submissions.run, record, host)
            return [self.result(record.id) for record in records]

    @asynccontextmanager
    async def _lock_for_execution(self) -> AsyncGenerator[None]:
        """Hold the engine's thread lock.

        Other threads wait for the lock, or get an error if the engine was opened with `async with`.
        """
        check_not_importing()
        if self._closed:
            raise UserError("this engine is closed", "create a new WorkflowEngine")
        if self._host is not None:
            self._thread_lock.check()
        async with self._thread_lock.hold():
            yield

    @asynccontextmanager
    async def hosting(self) -> AsyncGenerator[ExecutionHost]:
        """Yield the execution host of the open engine, or a temporary one if the engine is not open."""
        if self._host is not None:
            yield self._host
            return
        with watch_loop() as watch:
            async with anyio.create_task_group() as tasks:
                yield ExecutionHost(self.core, tasks, self.submissions, watch)
                tasks.cancel_scope.cancel()

    async def __aenter__(self) -> Self:
        """Open the resources that executions share. A closed engine cannot be reopened."""
        await self._exit_stack.enter_async_context(self._lock_for_execution())
        self._host = await self._exit_stack.enter_async_context(self.hosting())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        """Stop the workers and close the store."""
        try:
            return await self._exit_stack.__aexit__(kind, error, trace)
        finally:
            self._host = None
            self.close()

    def close(self) -> None:
        """Close the store. The engine cannot be used afterward."""
        self._closed = True
        self.core.journal.close()

    # --- status and commands ---

    def get_workflow_status(self, id_: str) -> WorkflowStatus:
        """Return the status of an execution, given its ID or a workflow ID for its latest execution. Raise NotFound."""
        record = self.execution(id_)
        live = self.submissions.live.get(record.id)
        if live is None:
            return build_status(record, record.counts, ())
        running = tuple(step.spec.id for step in live.running.values())
        return build_status(record, cast("Mapping[str, int]", live.machine.counts()), running)

    def execution(self, id_: str) -> ExecutionRecord:
        """Return the execution with this ID or ID prefix, or else the latest of the workflow with this ID.

        Raise NotFound if there is none.
        """
        return self.submissions.find(id_)

    def result(self, id_: str) -> WorkflowResult:
        """Return the result of an execution, which is partial if it is still running."""
        record = self.core.journal.execution(id_)
        planned = self.submissions.plans.get_for_execution(record)
        live = self.submissions.live.get(record.id)
        end_ms = record.ended_ms or (self.core.now_ms() if live is None else live.clock.now_ms())
        return WorkflowResult(
            workflow_id=record.workflow,
            execution_id=record.id,
            status=record.state,
            counts=record.counts,
            results=StepResults(self.core.journal, record.id, planned.graph, self.submissions.get_results(record)),
            outputs=record.outputs,
            errors=explanations.get_last_errors(self.submissions, record),
            execution_time=(end_ms - (record.started_ms or end_ms)) / 1000,
            reason=record.reason,
            tracebacks=explanations.get_tracebacks(self.submissions, record),
        )

    async def cancel_workflow(self, id_: str, reason: str = "") -> WorkflowStatus:
        """Cancel an execution, stopping its running steps, and wait for it to finish."""
        self._thread_lock.check()
        return self.get_workflow_status(await commands.cancel(self.submissions, id_, reason))

    async def pause_workflow(self, id_: str) -> WorkflowStatus:
        """Stop starting new steps until `resume_workflow` is called. Running steps continue."""
        self._thread_lock.check()
        return self.get_workflow_status(await commands.pause(self.submissions, id_))

    async def resume_workflow(self, id_: str) -> WorkflowStatus:
        """Resume a paused execution."""
        self._thread_lock.check()
        return self.get_workflow_status(await commands.unpause(self.submissions, id_))

    async def skip_step(self, id_: str, step: str, reason: str = "") -> WorkflowStatus:
        """Mark a step as done without a result, stopping it if it is running."""
        self._thread_lock.check()
        return self.get_workflow_status(await commands.skip(self.submissions, id_, step, reason))

    async def retry_workflow(self, id_: str, step: str | None = None) -> WorkflowResult:
        """Retry `step`, or all failed and cancelled steps, within the same execution and run it to completion."""
        async with self._lock_for_execution():
            record, prepare = await commands.prepare_retry(self.submissions, id_, step)
            if prepare is not None:
                async with self.hosting() as host:
                    await self.submissions.run(record, host, prepare)
            return await self.perform(record)

    async def rerun_workflow(self, id_: str, *, failed: bool = False, step: str | None = None) -> WorkflowResult:
        """Run the same plan as a new execution.

        By default every step runs again. With `failed`, completed steps are kept. With `step`, completed steps are
        kept except for that step and its transitive dependents.
        """
        async with self._lock_for_execution():
            return await self.perform(commands.rerun(self.submissions, id_, failed=failed, step=step))

    async def signal(self, id_: str, name: str, data: Json = None) -> None:
        """Send a signal to an execution. It is stored until a `wait` step receives it."""
        self._thread_lock.check()
        await commands.signal(self.submissions, id_, name, data)

    async def answer(self, id_: str, step: str, value: Json) -> None:
        """Answer an `input` step. Raise NotWaitingForInput or InvalidAnswer."""
        self._thread_lock.check()
        await commands.answer(self.submissions, id_, step, value)

    def explain(self, id_: str, step: str | None = None) -> list[explanations.StepExplanation]:
        """Explain the state of `step`, or of every step that is unfinished, skipped, failed or was retried."""
        return explanations.explain(self.submissions, id_, step)


def _open_journal(
    store: str | os.PathLike[str] | None, durability: Durability, settings: EngineSettings
) -> SqliteJournal:
    path = None if store is None else Path(store)
    return SqliteJournal(
        path,
        durability="none" if path is None else durability,
        result_inline_bytes_max=settings.result_inline_bytes_max,
        blobs=None,
    )
