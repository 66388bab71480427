"""Plan and validation queries: for an execution, a workflow's newest execution, or a workflow document."""

from collections.abc import Callable, Mapping
from typing import Final

import trio

from coterie.engine.engine import WorkflowEngine
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.model import Json, WorkflowSpec
from coterie.engine.planning.cycles import find_cycles
from coterie.engine.planning.plan import ExecutionPlan, make_plan
from coterie.engine.planning.spec_values import InvalidSpec, SpecProblem
from coterie.engine.service.queries import ExecutionQueries
from coterie.engine.service.views import ProblemView, ValidationView
from coterie.engine.steps.factory import StepExecutorFactory

ESTIMATE_EXECUTIONS_MAX: Final = 20
"""Maximum number of previous executions whose durations are used for an estimate."""
ESTIMATE_ROWS_MAX: Final = 20_000
"""Maximum number of step rows summed for an estimate (about 20 ms). Larger plans have no estimate."""
MS: Final = 1000


class PlanQueries:
    """Looks up the plans of executions."""

    def __init__(self, engine: WorkflowEngine, queries: ExecutionQueries, journal: SqliteJournal) -> None:
        self._engine = engine
        self._queries = queries
        self._journal = journal

    async def get_execution_plan(self, id_: str) -> dict[str, Json]:
        """Return the plan (coterie.execution-plan/1) of an execution or of a workflow's newest execution.

        The estimate uses each step's average duration in previous executions. Raise NotFound if there is no match.
        """
        record = self._queries.find(id_)
        planned = await self._queries.get_plan(record)
        executions = min(ESTIMATE_EXECUTIONS_MAX, ESTIMATE_ROWS_MAX // max(1, len(planned.graph.ids)))
        estimates = {
            planned.graph.ids[position]: totals.ran_ms / MS / totals.steps
            for position, totals in self._journal.step_totals(record.plan_hash, executions).items()
            if position < len(planned.graph.ids) and totals.completed
        }
        workers = self._engine.settings.max_concurrent_tasks
        return await plan_document(planned.spec, estimates, workers)

    async def get_spec(self, id_: str) -> WorkflowSpec:
        """Return the workflow that an execution was submitted with. Raise NotFound if there is no match."""
        return (await self._queries.get_plan(self._queries.find(id_))).spec


async def plan_document(
    spec: WorkflowSpec, estimates: Mapping[str, float] | None = None, workers: int = 1
) -> dict[str, Json]:
    """Return the plan of a workflow as JSON. Raise InvalidSpec if the workflow is invalid."""

    def in_thread() -> dict[str, Json]:
        return make_plan(spec, estimates=estimates or None).to_json(workers)

    return await trio.to_thread.run_sync(in_thread)


async def validate(read: Callable[[], WorkflowSpec]) -> ValidationView:
    """Load a workflow with `read` in a thread, and return all of its problems or, if it is valid, its step order."""

    def in_thread() -> ValidationView:
        spec: WorkflowSpec | None = None
        try:
            spec = read()
            return _build_valid_view(make_plan(spec, check_step=StepExecutorFactory.check_step))
        except InvalidSpec as invalid:
            return _build_invalid_view(invalid.problems, spec)

    return await trio.to_thread.run_sync(in_thread)


def _build_valid_view(plan: ExecutionPlan) -> ValidationView:
    return ValidationView(True, (), (), plan.batches, plan.critical_path)


def _build_invalid_view(problems: tuple[SpecProblem, ...], spec: WorkflowSpec | None) -> ValidationView:
    problem_views = [
        ProblemView(problem.message, problem.step, problem.position.line, problem.position.column)
        for problem in problems
    ]
    id_cycles: list[tuple[str, ...]] = []
    if spec is not None:
        positions = {step.id: position for position, step in enumerate(spec.steps)}
        needs = {
            position: [positions[need] for need in step.needs if need in positions]
            for position, step in enumerate(spec.steps)
        }
        id_cycles = [tuple(spec.steps[position].id for position in cycle) for cycle in find_cycles(needs)]
    return ValidationView(False, tuple(problem_views), tuple(id_cycles), (), ())
