"""The engine: registers functions and workflows, executes them, and takes them up again after a crash."""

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

from coterie.engine import commands, explaining
from coterie.engine.admission.admission import StepAdmission
from coterie.engine.definition import Workflow
from coterie.engine.failures import Classifier
from coterie.engine.functions.location import check_no_import
from coterie.engine.journal.port import ExecutionRecord, Journal
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.log import log
from coterie.engine.model import RUN_ENDED, InputSpec, Json, WorkflowSpec
from coterie.engine.outcome import EARLIER, StepResults, WorkflowResult, WorkflowStatus, status_of
from coterie.engine.performing.host import ExecutionHost
from coterie.engine.performing.loop_watch import watched_loop
from coterie.engine.performing.plans import checked_plan
from coterie.engine.performing.state import Core, NoOutput, Observer, OutputSink
from coterie.engine.performing.submissions import ExecutionRequest, Submissions
from coterie.engine.planning.plan import ExecutionPlan
from coterie.engine.settings import EngineSettings
from coterie.engine.turns import ThreadTurns
from coterie_protocols.errors import UserError

Durability = Literal["strict", "relaxed", "none"]
Key = str | int | UUID | date
"""A name of an execution for good, as text: `key=order.id`, `key=date.today()`."""


class WorkflowEngine:
    """Executes workflows in this process.

    With a `store` (a file) every step that has ended stays ended, whatever happens to this process: `resume` goes on,
    and `execute_workflow` with the same `key` too. Without one nothing is kept. At most `max_concurrent_tasks` steps
    run at a time, over all executions; sync functions run in `max_threads` threads. `resources` is what steps may take
    together, for instance {"cpu": 4, "memory": 8e9}. More than `queue_max` executions that have not ended are refused
    (QueueFull).

    Used by `async with`, the engine keeps its workers between executions; else it opens them for each. Works under
    asyncio and trio.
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
        observers: Sequence[Observer] = (),
    ) -> None:
        self.settings = settings or EngineSettings(
            max_concurrent_tasks=max_concurrent_tasks,
            threads_max=max_threads,
            queue_max=queue_max,
            resources=dict(resources or {}),
            env=dict(os.environ if env is None else env),
        )
        self.core = Core(
            settings=self.settings,
            journal=journal or _journal(store, durability, self.settings),
            durable=journal is not None or store is not None,
            admission=StepAdmission(
                self.settings.max_concurrent_tasks, self.settings.resources, ageing_s=self.settings.ageing_s
            ),
            classifier=Classifier(),
            observers=list(observers),
            output=output or NoOutput(),
        )
        self.submissions = Submissions(self.core)
        self._builders: dict[str, Workflow] = {}
        self._open = AsyncExitStack()
        self._closed = False
        self._host: ExecutionHost | None = None
        self._turns = ThreadTurns()

    @property
    def classifier(self) -> Classifier:
        """Sorts errors into classes; `classifier.add(SomeError, "temporary")` teaches it yours."""
        return self.core.classifier

    # --- what there is to execute ---

    def register_function(self, name: str, function: Callable[..., Any]) -> None:
        """Makes a function known, async or sync, under the name by which tasks call it."""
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
        """A new, empty workflow, registered under `id`; add tasks to it before it is executed."""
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
        """Registers a workflow that was built elsewhere, with the functions that it brings."""
        if not isinstance(workflow, Workflow):
            raise UserError(f"{workflow!r} is no Workflow", "one with @workflow makes it: add_workflow(etl.build(...))")
        self._builders[workflow.id] = workflow
        self.core.brought[workflow.id] = workflow.functions
        return workflow

    def add_spec(self, spec: WorkflowSpec) -> None:
        """Registers a workflow in the engine's own form, as files are read into."""
        self.submissions.workflows[spec.id] = spec

    def plan(self, workflow_id: str) -> ExecutionPlan:
        """Plans an execution without starting it. Raises InvalidWorkflow with all problems, NotFound."""
        return checked_plan(self.spec(workflow_id))

    def spec(self, workflow_id: str) -> WorkflowSpec:
        """A registered workflow in the engine's own form. Raises NotFound, UserError for what is no id."""
        if not isinstance(workflow_id, str):
            raise UserError(
                f"a workflow is named by its id, and {workflow_id!r} is none",
                "write workflow.id; one with @workflow is executed by `await etl.execute_on(engine, ...)`",
            )
        builder = self._builders.get(workflow_id)
        if builder is not None:
            for name, function in builder.functions.items():
                self.core.functions.setdefault(name, function)
            stays_here = self.core.keeping == "objects"
            self.submissions.workflows[workflow_id] = builder.spec(stays_here=stays_here)
        return self.submissions.workflow(workflow_id)

    # --- executing ---

    async def execute_workflow(
        self,
        workflow_id: str,
        inputs: Mapping[str, Json] | None = None,
        *,
        key: Key | None = None,
        submitter: str = "",
        priority: float | None = None,
        retry: bool = False,
    ) -> WorkflowResult:
        """Executes a registered workflow to its end.

        With a `key` it is executed once: one that was interrupted goes on where it stood, one that has ended is told
        again. With `retry` too, what had failed or was cancelled is tried again first, as it is now: where the workflow
        has changed, by a new execution that takes over what had completed and has not changed. Raises InvalidWorkflow,
        QueueFull, KeyTaken, UserError; what goes wrong in steps is in the result.
        """
        async with self._using():
            planned = self.submissions.plans.make(self.spec(workflow_id))
            request = ExecutionRequest(
                planned.spec,
                inputs or {},
                key=None if key is None else str(key),
                submitter=submitter,
                priority=priority,
                planned=planned,
            )
            record = self.submissions.accept(request)
            if record.state not in ("failed", "cancelled"):
                self._warn_of_other_plan(record, planned.hash)
                return await self.perform(record)
            if not retry:
                log.warning(
                    "%s already ended as %s with key %r and was not run again; pass retry=True to retry it",
                    *(record.workflow, record.state, record.key),
                )
                return replace(self.result(record.id), reason=f"{record.reason} ({EARLIER})", earlier=True)
            if record.plan_hash != planned.hash:
                return await self.perform(commands.renew(self.submissions, record, request))
            return await self.retry_workflow(record.id)

    async def execute_built(self, workflow: Workflow, *, key: Key | None = None, retry: bool = False) -> WorkflowResult:
        """Registers a workflow and executes it, though other threads do the same with others of that id meanwhile."""
        async with self._using():
            return await self.execute_workflow(self.add_workflow(workflow).id, key=key, retry=retry)

    def _warn_of_other_plan(self, record: ExecutionRecord, plan_hash: str) -> None:
        # Without a store, a plan refers to objects of this process by numbers that are new each time.
        if self.core.durable and record.plan_hash != plan_hash:
            log.warning(
                "key %r belongs to a different plan of %s, whose result is returned; use a new key for new arguments",
                *(record.key, record.workflow),
            )

    async def perform(self, record: ExecutionRecord) -> WorkflowResult:
        """Performs an accepted execution to its end, or waits for one that is under way here."""
        live = self.submissions.live.get(record.id)
        if live is not None:
            await live.ended.wait()
        elif record.state not in RUN_ENDED:
            async with self.hosting() as host:
                await self.submissions.run(record, host)
                return self.result(record.id)  # before others end: without a store only the last keep their objects
        return self.result(record.id)

    async def resume(self) -> list[WorkflowResult]:
        """Performs all executions that had not ended when this store was last used, together."""
        async with self._using():
            for workflow_id in self._builders:
                self.spec(workflow_id)
            records = [record for record in self.core.journal.unfinished() if record.id not in self.submissions.live]
            async with self.hosting() as host, anyio.create_task_group() as tasks:
                for record in records:
                    tasks.start_soon(self.submissions.run, record, host)
            return [self.result(record.id) for record in records]

    @asynccontextmanager
    async def _using(self) -> AsyncGenerator[None]:
        """Takes a turn for calls that perform executions. Other threads wait; an engine that is held open refuses."""
        check_no_import()
        if self._closed:
            raise UserError("this engine has been closed", "make a new one")
        if self._host is not None:
            self._turns.check()
        async with self._turns.turn():
            yield

    @asynccontextmanager
    async def hosting(self) -> AsyncGenerator[ExecutionHost]:
        """The open engine's host, or one for this call alone."""
        if self._host is not None:
            yield self._host
            return
        with watched_loop() as watch:
            async with anyio.create_task_group() as tasks:
                yield ExecutionHost(self.core, tasks, self.submissions, watch)
                tasks.cancel_scope.cancel()

    async def __aenter__(self) -> Self:
        """Opens what executions share. Once: an engine whose store was closed is opened no more."""
        await self._open.enter_async_context(self._using())
        self._host = await self._open.enter_async_context(self.hosting())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        """Ends the workers, and closes the store."""
        try:
            return await self._open.__aexit__(kind, error, trace)
        finally:
            self._host = None
            self.close()

    def close(self) -> None:
        """Closes the store."""
        self._closed = True
        self.core.journal.close()

    # --- looking, and giving commands ---

    def get_workflow_status(self, id_: str) -> WorkflowStatus:
        """The state of an execution: by its id, or the newest of a workflow. Raises NotFound."""
        record = self.execution(id_)
        live = self.submissions.live.get(record.id)
        if live is None:
            return status_of(record, record.counts, ())
        running = tuple(step.spec.id for step in live.running.values())
        return status_of(record, cast("Mapping[str, int]", live.machine.counts()), running)

    def execution(self, id_: str) -> ExecutionRecord:
        """The execution of that id or prefix, else the newest of that workflow. Raises NotFound."""
        return self.submissions.find(id_)

    def result(self, id_: str) -> WorkflowResult:
        """The result of an execution, or its state while it runs."""
        record = self.core.journal.execution(id_)
        planned = self.submissions.plans.of(record)
        live = self.submissions.live.get(record.id)
        end_ms = record.ended_ms or (self.core.now_ms() if live is None else live.clock.now_ms())
        return WorkflowResult(
            workflow_id=record.workflow,
            execution_id=record.id,
            status=record.state,
            counts=record.counts,
            results=StepResults(self.core.journal, record.id, planned.graph, self.submissions.results(record)),
            outputs=record.outputs,
            errors=explaining.last_errors(self.submissions, record),
            execution_time=(end_ms - (record.started_ms or end_ms)) / 1000,
            reason=record.reason,
            tracebacks=explaining.tracebacks(self.submissions, record),
        )

    async def cancel_workflow(self, id_: str, reason: str = "") -> WorkflowStatus:
        """Stops what runs and starts nothing more; returns once it has ended."""
        self._turns.check()
        return self.get_workflow_status(await commands.cancel(self.submissions, id_, reason))

    async def pause_workflow(self, id_: str) -> WorkflowStatus:
        """Starts nothing more until it is resumed; what runs goes on."""
        self._turns.check()
        return self.get_workflow_status(await commands.pause(self.submissions, id_))

    async def resume_workflow(self, id_: str) -> WorkflowStatus:
        """Goes on with a paused execution."""
        self._turns.check()
        return self.get_workflow_status(await commands.unpause(self.submissions, id_))

    async def skip_step(self, id_: str, step: str, reason: str = "") -> WorkflowStatus:
        """Has a step count as done without a result; one that runs is stopped."""
        self._turns.check()
        return self.get_workflow_status(await commands.skip(self.submissions, id_, step, reason))

    async def retry_workflow(self, id_: str, step: str | None = None) -> WorkflowResult:
        """Tries failed and cancelled steps (or one) again, in the same execution, and goes on to its end."""
        async with self._using():
            record, prepare = await commands.revival(self.submissions, id_, step)
            if prepare is not None:
                async with self.hosting() as host:
                    await self.submissions.run(record, host, prepare)
            return await self.perform(record)

    async def rerun_workflow(self, id_: str, *, failed: bool = False, step: str | None = None) -> WorkflowResult:
        """Executes the same plan again; see `commands.rerun` for what is taken over."""
        async with self._using():
            return await self.perform(commands.rerun(self.submissions, id_, failed=failed, step=step))

    async def signal(self, id_: str, name: str, data: Json = None) -> None:
        """Sends a signal to an execution; a `wait` step takes it, now or later."""
        self._turns.check()
        await commands.signal(self.submissions, id_, name, data)

    async def answer(self, id_: str, step: str, value: Json) -> None:
        """Answers an `input` step. Raises NotAsked, BadAnswer."""
        self._turns.check()
        await commands.answer(self.submissions, id_, step, value)

    def explain(self, id_: str, step: str | None = None) -> list[explaining.StepExplanation]:
        """Why steps wait, were skipped, were tried again, or ended as they did."""
        return explaining.explain(self.submissions, id_, step)


def _journal(store: str | os.PathLike[str] | None, durability: Durability, settings: EngineSettings) -> SqliteJournal:
    path = None if store is None else Path(store)
    return SqliteJournal(
        path,
        durability="none" if path is None else durability,
        result_inline_bytes_max=settings.result_inline_bytes_max,
        blobs=None,
    )
