"""`get_workflow_engine()`: run a graph of dependent tasks in this process with `coterie.WorkflowEngine`.

Task functions receive only their task's arguments, not the results of their dependencies.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from itertools import count
from typing import Any

from coterie.engine import definition
from coterie.engine import engine as engines
from coterie.engine.outcome import WorkflowResult, WorkflowStatus
from coterie.engine.planning.plan import make_plan
from coterie.engine.planning.spec_values import ID
from coterie_protocols.errors import InvalidWorkflow, UserError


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

    `max_retries` is the number of attempts after the first, and `timeout` limits each attempt, in seconds. Execution
    fills in `status`, `result`, `error` and `retry_count`.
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

    def is_ready(self, completed_tasks: Collection[str]) -> bool:
        """Return whether all dependencies have completed."""
        return set(self.dependencies) <= set(completed_tasks)


class Workflow:
    """A set of tasks, indexed by ID."""

    def __init__(
        self, workflow_id: str, name: str = "", description: str = "", metadata: dict[str, Any] | None = None
    ) -> None:
        self.workflow_id = workflow_id
        self.name = name or workflow_id
        self.description = description
        self.metadata = metadata or {}
        self.tasks: dict[str, Task] = {}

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

    def definition(self, id: str = "workflow") -> definition.Workflow:
        """Convert this workflow to the engine's workflow definition."""
        ids = self.step_ids()
        built = definition.Workflow(id, self.name)
        for name, task in self.tasks.items():
            built.add_task(
                definition.Task(
                    ids[name],
                    name=task.name or name,
                    function=task.function,
                    args=task.args,
                    kwargs=task.kwargs,
                    dependencies=[ids.get(need, need) for need in task.dependencies],
                    max_retries=task.max_retries,
                    timeout=task.timeout,
                )
            )
        return built


class WorkflowEngine:
    """Workflow engine for asyncio or trio that runs at most `max_concurrent_tasks` tasks at a time."""

    def __init__(self, max_concurrent_tasks: int = 10) -> None:
        self.workflows: dict[str, Workflow] = {}
        self._engine = engines.WorkflowEngine(max_concurrent_tasks)
        self._execution_counter = count()
        self._execution_ids: dict[str, str] = {}
        """The ID of each workflow's latest execution."""

    def register_function(self, name: str, func: Callable[[], Any]) -> None:
        """Register a function under a name that tasks can refer to."""
        self._engine.register_function(name, func)

    def create_workflow(
        self, workflow_id: str, name: str = "", description: str = "", metadata: dict[str, Any] | None = None
    ) -> Workflow:
        """Create an empty workflow, replacing any workflow with the same ID."""
        self.workflows[workflow_id] = Workflow(workflow_id, name, description, metadata)
        return self.workflows[workflow_id]

    async def execute_workflow(self, workflow_id: str) -> dict[str, Any]:
        """Run a workflow to completion. Failures are reported in the result's `error` and in each task's `error`."""
        workflow = self.workflows.get(workflow_id)
        if workflow is None:
            return _build_summary(Workflow(str(workflow_id)), "failed", error=f"workflow {workflow_id!r} not found")
        execution_id = self._execution_ids[workflow_id] = f"w{next(self._execution_counter)}"
        self._engine.add_workflow(workflow.definition(execution_id))
        try:
            result = await self._engine.execute_workflow(execution_id)
        except UserError as error:
            del self._execution_ids[workflow_id]
            return _build_summary(workflow, "failed", error=error.message)
        self._update_tasks(workflow, result)
        errors = [f"{id}: {task.error}" for id, task in workflow.tasks.items() if task.error]
        return _build_summary(workflow, result.status, result.execution_time, "; ".join(errors))

    async def cancel_workflow(self, workflow_id: str) -> bool:
        """Cancel a workflow. Return False if it is not running."""
        current = self._get_execution_status(workflow_id)
        if current is None or current.done:
            return False
        await self._engine.cancel_workflow(current.execution_id)
        return True

    def get_workflow_status(self, workflow_id: str) -> dict[str, Any] | None:
        """Return the result format of `execute_workflow` plus each task's status, or None if the ID is unknown."""
        workflow = self.workflows.get(workflow_id)
        if workflow is None:
            return None
        current = self._get_execution_status(workflow_id)
        if current is not None:
            self._update_tasks(workflow, self._engine.result(current.execution_id))
        tasks = {id: task.status for id, task in workflow.tasks.items()}
        return {
            **_build_summary(workflow, "pending" if current is None else current.status),
            "name": workflow.name,
            "tasks": tasks,
        }

    def _get_execution_status(self, workflow_id: str) -> WorkflowStatus | None:
        execution_id = self._execution_ids.get(workflow_id)
        return None if execution_id is None else self._engine.get_workflow_status(execution_id)

    def _update_tasks(self, workflow: Workflow, result: WorkflowResult) -> None:
        """Copy the execution's results into the workflow's tasks."""
        rows = self._engine.core.journal.rows(result.execution_id, limit=len(workflow.tasks))
        for row, id, task in zip(rows, workflow.step_ids().values(), workflow.tasks.values(), strict=False):
            task.status, task.error = TaskStatus(row.state), result.errors.get(id)
            task.retry_count = max(row.attempt - 1, 0)
            task.result = result.results.get(id)


@cache
def get_workflow_engine() -> WorkflowEngine:
    """Return the process-wide engine."""
    return WorkflowEngine()


def _build_summary(workflow: Workflow, status: str, seconds: float = 0.0, error: str = "") -> dict[str, Any]:
    states = [task.status for task in workflow.tasks.values()]
    return {
        "workflow_id": workflow.workflow_id,
        "status": status,
        "completed_tasks": states.count(TaskStatus.COMPLETED),
        "failed_tasks": states.count(TaskStatus.FAILED),
        "total_tasks": len(states),
        "execution_time": seconds,
        **({"error": error} if error else {}),
    }
