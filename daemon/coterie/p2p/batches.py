"""`TopologicalExecutor`: orders steps into batches, and runs the steps of a batch concurrently."""

from collections.abc import Iterable, Mapping
from dataclasses import fields, replace
from time import perf_counter
from typing import Any, Final, cast

import anyio

from coterie.engine.planning.cycles import find_cyclic_components
from coterie.engine.planning.plan import build_edges, compute_batches
from coterie.p2p.awaitables import Completed
from coterie.p2p.step_errors import ConfigurationError
from coterie.p2p.step_model import (
    ExecutionContext,
    ExecutionError,
    ExecutionPlan,
    StepExecutionResult,
    WorkflowData,
    WorkflowNode,
)
from coterie.p2p.steps import StepExecutorFactory, get_exception, run_attempt

Steps = WorkflowData | Mapping[str, Iterable[str]] | Iterable[Any]

_DEPENDENCY_FIELDS: Final = ("dependencies", "depends_on", "needs")


class AwaitablePlan(ExecutionPlan, Completed):
    """A plan that can be used directly or awaited."""

    @property
    def value(self) -> ExecutionPlan:
        return ExecutionPlan(**{field.name: getattr(self, field.name) for field in fields(self)})


class TopologicalExecutor:
    """Planner and runner of steps. At most `max_concurrent_steps` steps of a batch run at a time."""

    def __init__(self, max_concurrent_steps: int = 10) -> None:
        self._max_concurrent_steps = max_concurrent_steps
        self._latest_plan: ExecutionPlan | None = None

    def create_execution_plan(self, workflow_data: Steps | None = None, *, steps: Steps | None = None) -> AwaitablePlan:
        """Return the `ExecutionPlan` of a workflow, with or without `await`.

        `workflow_data` (alias: `steps`) is a `WorkflowData`, a mapping of IDs to dependencies, or a list of tasks.
        Raise ValueError for a duplicate step ID in a `WorkflowData`, or for a dependency on an unknown step.
        """
        source = steps if workflow_data is None else workflow_data
        if source is None:
            raise TypeError("create_execution_plan() requires the argument 'workflow_data'")
        needs = _collect_dependencies(source)
        ids = list(needs)
        try:
            edges = build_edges(list(needs.values()), ids)
        except KeyError as error:
            raise ValueError(f"a step depends on the unknown step {error.args[0]!r}") from None
        index_by_id = {id: index for index, id in enumerate(ids)}
        cycles = find_cyclic_components(
            {index_by_id[id]: [index_by_id[need] for need in dependencies] for id, dependencies in needs.items()}
        )
        cycle_nodes = [ids[index] for index in sorted(index for cycle in cycles for index in cycle)]
        order = [[ids[index] for index in batch] for batch in compute_batches(edges)]
        nodes = {node.id: node for node in source.nodes} if isinstance(source, WorkflowData) else {}
        plan = AwaitablePlan(order, needs, bool(cycle_nodes), cycle_nodes, nodes=nodes)
        self._latest_plan = plan.value
        return plan

    async def execute_batch(
        self, step_batch: Iterable[str | WorkflowNode], context: ExecutionContext
    ) -> dict[str, StepExecutionResult]:
        """Run steps concurrently, add their outputs to `context.step_data`, and return their results by step ID.

        Step IDs refer to `context.execution_plan`, which defaults to the plan that this executor created last. A step
        fails without running if one of its dependencies has no output. A failure does not stop the other steps.
        """
        if context.execution_plan is None:
            context.execution_plan = self._latest_plan
        known = {
            id: node for plan in (self._latest_plan, context.execution_plan) if plan for id, node in plan.nodes.items()
        }
        nodes = dict(
            (step.id, step) if isinstance(step, WorkflowNode) else (step, known.get(step)) for step in step_batch
        )
        limiter = anyio.CapacityLimiter(self._max_concurrent_steps)

        async def run(id: str) -> None:
            async with limiter:
                context.parallel_results[id] = await _execute_step(nodes[id], replace(context, step_id=id))

        async with anyio.create_task_group() as tasks:
            for id in nodes:
                tasks.start_soon(run, id)
        return {id: context.parallel_results[id] for id in nodes}


async def _execute_step(node: WorkflowNode | None, context: ExecutionContext) -> StepExecutionResult:
    id, start_time = context.step_id, perf_counter()
    try:
        if node is None:
            raise ConfigurationError(f"step {id!r} is unknown: pass a WorkflowData with it to create_execution_plan")
        if missing := [need for need in context.get_step_dependencies(id) if need not in context.step_data]:
            raise ConfigurationError(f"step {id!r} did not run, because {', '.join(missing)} did not complete")
        value = await run_attempt(StepExecutorFactory.create(node.type, node.config), context)
        result = value if isinstance(value, StepExecutionResult) else StepExecutionResult(True, value)
    except Exception as error:  # noqa: BLE001 - a step may raise anything, and its result reports the error
        result = StepExecutionResult(False, error=str(error) or type(error).__name__, exception=error)
    result.step_id, result.execution_time = id, result.execution_time or perf_counter() - start_time
    if result.success:
        context.step_data[id] = result.output
    else:
        context.step_data.pop(id, None)
        context.error_history.append(ExecutionError(id, type(get_exception(result)).__name__, str(result.error)))
    return result


def _collect_dependencies(steps: Steps) -> dict[str, list[str]]:
    if isinstance(steps, WorkflowData):
        return _collect_edges(steps)
    if isinstance(steps, Mapping):
        return {str(id): list(needs) for id, needs in cast("Mapping[str, Iterable[str]]", steps).items()}
    return {
        str(_get_first_field(step, "step_id", "task_id", "id")): list(_get_first_field(step, *_DEPENDENCY_FIELDS) or ())
        for step in steps
    }


def _collect_edges(workflow: WorkflowData) -> dict[str, list[str]]:
    needs: dict[str, list[str]] = {}
    for node in workflow.nodes:
        if node.id in needs:
            raise ValueError(f"two steps have the ID {node.id!r}")
        needs[node.id] = []
    for source, target in dict.fromkeys((edge.source, edge.target) for edge in workflow.edges):
        if target not in needs:
            raise ValueError(f"an edge leads to the unknown step {target!r}")
        needs[target].append(source)
    return needs


def _get_first_field(step: Any, *names: str) -> Any:
    """Return the first of the named keys or attributes that is not None."""
    fields = step if isinstance(step, Mapping) else {name: getattr(step, name, None) for name in names}
    return next((fields[name] for name in names if fields.get(name) is not None), None)
