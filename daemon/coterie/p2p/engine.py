"""`get_workflow_engine()`: run a graph of dependent tasks in this process with `coterie.WorkflowEngine`.

Task functions receive only their task's arguments, not the results of their dependencies.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import KW_ONLY, dataclass, field
from enum import StrEnum
from functools import cache
from time import perf_counter
from typing import Any, Final

from coterie.engine import commands
from coterie.engine import definition as definitions
from coterie.engine import engine as engines
from coterie.engine.executor.state import EngineCore, ExecutionState
from coterie.engine.journal.port import ExecutionChange, JournalNote, StepRow
from coterie.engine.planning.plan import make_plan
from coterie.engine.planning.spec_values import ID
from coterie.engine.thread_lock import EngineThreadLock
from coterie.p2p.keywords import accept_aliases
from coterie.p2p.workflows import WorkflowStatus
from coterie_protocols.errors import InvalidWorkflow, UserError

_DEFAULT_ID: Final = "workflow"


class TaskStatus(StrEnum):
    """The state of a task. PENDING waits for dependencies and READY for a free slot; the last four are final."""

    PENDING = "pending"
    READY = "ready"
    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    SKIPPED = "skipped"
    CANCELLED = "cancelled"


@dataclass(slots=True)
class Task:
    """A call of `function` (a callable or a registered name) with `args` and `kwargs`.

    `max_retries` is the number of attempts after the first, and `timeout` limits each attempt, in seconds. To run
    another step type instead of a function, set `type` and `config`.

    The engine keeps `status`, `result`, `error`, `retry_count`, `start_time` and `end_time` (Unix seconds) current, so
    a task can read `workflow.tasks[id].result` of its dependencies.
    """

    task_id: str
    name: str = ""
    function: str | Callable[..., Any] = ""
    args: list[Any] = field(default_factory=list[Any])
    kwargs: dict[str, Any] = field(default_factory=dict[str, Any])
    dependencies: list[str] = field(default_factory=list[str])
    max_retries: int = 0
    timeout: float | None = 300.0
    metadata: dict[str, Any] = field(default_factory=dict[str, Any])
    status: TaskStatus = TaskStatus.PENDING
    result: Any = None
    error: str | None = None
    retry_count: int = 0
    start_time: float | None = None
    end_time: float | None = None
    _: KW_ONLY
    type: str = "process"
    config: dict[str, Any] = field(default_factory=dict[str, Any])

    def is_ready(self, completed_tasks: Collection[str]) -> bool:
        """Return whether all dependencies have completed."""
        return set(self.dependencies) <= set(completed_tasks)


class Workflow:
    """A set of tasks, indexed by ID. `status` is CREATED, RUNNING, and then COMPLETED, FAILED or CANCELLED."""

    def __init__(
        self,
        workflow_id: str,
        name: str = "",
        tasks: Mapping[str, Task] | Iterable[Task] | str | None = None,
        status: WorkflowStatus | str | dict[str, Any] | None = WorkflowStatus.CREATED,
        *,
        description: str = "",
        metadata: dict[str, Any] | None = None,
    ) -> None:
        # Scripts may also call Workflow(workflow_id, name, description, metadata).
        if isinstance(tasks, str):
            description = tasks
            tasks = None
        if isinstance(status, dict):
            metadata = status
            status = None
        self.workflow_id = workflow_id
        self.name = name or workflow_id
        self.description = description
        self.metadata = metadata or {}
        self.tasks = dict(tasks) if isinstance(tasks, Mapping) else {task.task_id: task for task in tasks or ()}
        self.status = WorkflowStatus(status or WorkflowStatus.CREATED)
        self.error = ""
        """Why the latest execution failed; empty if it did not."""
        self._started_at: float | None = None
        self._ended_at: float | None = None

    @property
    def execution_time(self) -> float:
        """The duration of the latest execution in seconds, which grows while it runs; 0.0 before the first."""
        return 0.0 if self._started_at is None else (self._ended_at or perf_counter()) - self._started_at

    def _start(self) -> None:
        self._started_at, self._ended_at = perf_counter(), None
        self.error, self.status = "", WorkflowStatus.RUNNING

    def _finish(self, status: WorkflowStatus) -> None:
        self._ended_at = self._ended_at or perf_counter()
        self.status = status
        if status is WorkflowStatus.CANCELLED:
            for task in self.tasks.values():
                if task.status in (TaskStatus.PENDING, TaskStatus.READY, TaskStatus.RUNNING):
                    task.status = TaskStatus.CANCELLED

    def add_task(self, task: Task) -> Task:
        """Add a task, replacing any task with the same ID."""
        self.tasks[task.task_id] = task
        return task

    def validate_dag(self) -> bool:
        """Return True, or raise ValueError if there is a dependency cycle or an unknown dependency."""
        try:
            make_plan(self.definition().spec())
        except InvalidWorkflow as problem:
            raise ValueError(problem.message) from None
        return True

    def get_ready_tasks(self, completed: Collection[str] = ()) -> list[Task]:
        """Return the tasks that can run once the tasks with the IDs in `completed` have finished."""
        return [task for id, task in self.tasks.items() if id not in completed and task.is_ready(completed)]

    def step_ids(self) -> dict[str, str]:
        """Map task IDs to engine step IDs. Tasks whose ID is not a valid step ID get a numbered one."""
        return {id: id if ID.fullmatch(id) else f"_{index}" for index, id in enumerate(self.tasks)}

    def definition(self, id: str = _DEFAULT_ID) -> definitions.Workflow:
        """Convert this workflow to the engine's workflow definition."""
        ids = self.step_ids()
        built = definitions.Workflow(id, self.name)
        for name, task in self.tasks.items():
            built.add_task(
                definitions.Task(
                    ids[name],
                    name=task.name or name,
                    function=task.function if task.type == "process" and not task.config else None,
                    type=task.type,
                    config=task.config,
                    args=task.args,
                    kwargs=task.kwargs,
                    dependencies=[ids.get(need, need) for need in task.dependencies],
                    max_retries=task.max_retries,
                    timeout=task.timeout,
                )
            )
        return built


class _TaskUpdater:
    """Copies each commit of an execution to a workflow's tasks. The engine commits before it starts dependent tasks."""

    def __init__(self, workflow: Workflow) -> None:
        self._tasks = list(workflow.tasks.values())
        for task in self._tasks:
            task.status, task.retry_count = TaskStatus.PENDING, 0
            task.result = task.error = task.start_time = task.end_time = None

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        for row in rows:
            if row.position >= len(self._tasks):  # a child of a map step
                continue
            task = self._tasks[row.position]
            task.result = live.results.get(row.position) if row.state == "completed" else None
            task.error = row.reason if row.state == "failed" else None
            task.retry_count = max(row.attempt - 1, 0)
            if task.start_time is None and row.started_ms is not None:
                task.start_time = row.started_ms / 1000
            task.end_time = None if row.ended_ms is None else row.ended_ms / 1000
            task.status = TaskStatus(row.state)  # last, because other threads may be polling it


class WorkflowEngine:
    """Workflow engine for asyncio or trio that runs at most `max_concurrent_tasks` tasks at a time."""

    def __init__(self, max_concurrent_tasks: int = 10) -> None:
        self.workflows: dict[str, Workflow] = {}
        self.max_concurrent_tasks = max_concurrent_tasks
        with closing(engines.WorkflowEngine(max_concurrent_tasks)) as engine:
            self._shared: EngineCore = engine.core
        self._thread_lock = EngineThreadLock()
        self._running: dict[engines.WorkflowEngine, Workflow] = {}

    def register_function(self, name: str, func: Callable[..., Any]) -> None:
        """Register a function under a name that tasks can refer to."""
        self._shared.registered[name] = func

    def create_workflow(
        self, workflow_id: str, name: str = "", description: str = "", metadata: dict[str, Any] | None = None
    ) -> Workflow:
        """Create an empty workflow, replacing any workflow with the same ID."""
        self.workflows[workflow_id] = Workflow(workflow_id, name, description=description, metadata=metadata)
        return self.workflows[workflow_id]

    async def execute_workflow(self, workflow_id: str) -> dict[str, Any]:
        """Run a workflow to completion.

        Return `workflow_id`, `status`, `completed_tasks`, `failed_tasks`, `total_tasks` and `execution_time`. Failures
        are reported under the key `error` and in each task's `error`.
        """
        workflow = self.workflows.get(workflow_id)
        if workflow is None:
            missing = Workflow(str(workflow_id), status=WorkflowStatus.FAILED)
            missing.error = f"workflow {workflow_id!r} not found"
            return _build_summary(missing)
        built = workflow.definition(workflow_id if ID.fullmatch(str(workflow_id)) else _DEFAULT_ID)
        async with self._thread_lock.hold():
            with closing(self._create_engine(workflow)) as engine:
                self._running[engine] = workflow
                workflow._start()
                status = WorkflowStatus.CANCELLED  # applies if the caller is cancelled
                try:
                    result = await engine.execute_built(built)
                except UserError as error:
                    status, workflow.error = WorkflowStatus.FAILED, error.message
                else:
                    status = WorkflowStatus(result.status)
                    for id, step_id in workflow.step_ids().items():
                        workflow.tasks[id].error = result.errors.get(step_id)
                    workflow.error = "; ".join(
                        f"{id}: {task.error}" for id, task in workflow.tasks.items() if task.error
                    )
                finally:
                    del self._running[engine]
                    workflow._finish(status)
        return _build_summary(workflow)

    def _create_engine(self, workflow: Workflow) -> engines.WorkflowEngine:
        """Create an engine for one execution, so that its journal and results are freed when the execution ends.

        All these engines share one set of task slots and registered functions.
        """
        slots, shared = self.max_concurrent_tasks, self._shared
        engine = engines.WorkflowEngine(slots, max_threads=slots, observers=[_TaskUpdater(workflow)])
        engine.core.admission, engine.core.starters = shared.admission, shared.starters
        engine.core.registered = shared.registered
        return engine

    @accept_aliases(id="workflow_id")
    async def cancel_workflow(self, workflow_id: str) -> bool:
        """Cancel a workflow and wait until its tasks have stopped. Return False if it is not running."""
        was_running = False
        for engine, workflow in list(self._running.items()):
            if workflow.workflow_id == workflow_id:
                self._thread_lock.check()
                for execution in list(engine.submissions.live.values()):
                    was_running = True
                    await commands.cancel(engine.submissions, execution.record.id, "")
                    workflow._finish(WorkflowStatus(execution.state))
        return was_running

    @accept_aliases(id="workflow_id")
    def get_workflow_status(self, workflow_id: str) -> dict[str, Any] | None:
        """Return the result format of `execute_workflow` plus each task's status, or None if the ID is unknown."""
        workflow = self.workflows.get(workflow_id)
        if workflow is None:
            return None
        tasks = {id: task.status for id, task in workflow.tasks.items()}
        return {**_build_summary(workflow), "name": workflow.name, "tasks": tasks}


@cache
def get_workflow_engine() -> WorkflowEngine:
    """Return the process-wide engine."""
    return WorkflowEngine()


def _build_summary(workflow: Workflow) -> dict[str, Any]:
    states = [task.status for task in workflow.tasks.values()]
    return {
        "workflow_id": workflow.workflow_id,
        "status": workflow.status.value,
        "completed_tasks": states.count(TaskStatus.COMPLETED),
        "failed_tasks": states.count(TaskStatus.FAILED),
        "total_tasks": len(states),
        "execution_time": workflow.execution_time,
        **({"error": workflow.error} if workflow.error else {}),
    }
