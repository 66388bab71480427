"""Turn the source of a workflow file into the tasks of a run, reporting all problems at once."""

from collections import deque
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final

from coterie_protocols.errors import UserError
from coterie_protocols.workflow.diagnostics import Diagnostics, UnplannableWorkflow
from coterie_protocols.workflow.expressions.values import fold_case, to_text
from coterie_protocols.workflow.garbage_collection import pause_gc
from coterie_protocols.workflow.model import JOBS_MAX, Concurrency, Json, Plan, PlannedJob, Trigger
from coterie_protocols.workflow.planning.calls import CALL_DEPTH_MAX, check_calls
from coterie_protocols.workflow.planning.inputs import DISPATCH, resolve_inputs, stringify_inputs
from coterie_protocols.workflow.planning.matrix_jobs import Dependencies, evaluate_concurrency, plan_matrix_jobs
from coterie_protocols.workflow.planning.static_contexts import PLACEHOLDER_RUN_NUMBERS
from coterie_protocols.workflow.planning.static_values import EvaluationFailed, NeedsUnavailable, StaticEvaluator
from coterie_protocols.workflow.syntax import availability
from coterie_protocols.workflow.syntax.parser import JobFile, WorkflowFile, parse_workflow_untrusted
from coterie_protocols.workflow.syntax.triggers import check_filters
from coterie_protocols.workflow.syntax.yaml_reader import DEPTH_MAX

_EMPTY_CONTEXT: Final[Mapping[str, Json]] = {}
_NO_STRINGS: Final[Mapping[str, str]] = {}

Needs = Mapping[str, tuple[str, ...]]

__all__ = [
    "UnplannableWorkflow",
    "choose_default_event",
    "parse_triggers",
    "plan_jobs",
    "plan_workflow",
    "read_workflow",
    "resolve_event",
    "resolve_inputs",
]
DEFAULT_EVENTS: Final = ("push", DISPATCH)


def plan_workflow(
    file_name: str,
    text: str | bytes,
    *,
    event: str | None = DISPATCH,
    inputs: Mapping[str, str] = _NO_STRINGS,
    github: Mapping[str, Json] = _EMPTY_CONTEXT,
    files: Mapping[str, str] | None = None,
    variables: Mapping[str, str] = _NO_STRINGS,
    require_inputs: bool = True,
) -> Plan:
    """Plan a run of a workflow file.

    - If `event` is None, use workflow_dispatch if the workflow has that trigger, or else its first event.
    - `github` is the static part of that context, as returned by `build_static_github_context`.
    - `files` holds the source of each called workflow, under the names that `find_called_workflows` returns. If it is
      None, calls are not validated.
    - `variables` is the `vars` context.
    - If `require_inputs` is false, missing inputs are treated as empty, which is useful for previewing a plan.

    Raise UnplannableWorkflow (an InvalidWorkflow) with all errors in the file, and UserError if the event or the inputs
    are invalid.
    """
    with pause_gc():
        workflow, diagnostics, needs = read_workflow(file_name, text, files)
        event = resolve_event(file_name, workflow, event)
        typed_values = _resolve_event_inputs(workflow, event, inputs, require_inputs)
        payload = github.get("event")
        event_payload: dict[str, Json] = {
            "inputs": stringify_inputs(typed_values),
            **(payload if isinstance(payload, dict) else {}),
        }
        contexts: dict[str, Json] = {
            "github": {
                **PLACEHOLDER_RUN_NUMBERS,
                "event_name": event,
                "workflow": workflow.name or file_name,
                **github,
                "event": event_payload,
            },
            "inputs": typed_values,
            "vars": dict(variables),
        }
        return plan_jobs(file_name, workflow, diagnostics, needs, contexts)


def read_workflow(
    file_name: str,
    text: str | bytes,
    files: Mapping[str, str] | None = None,
    *,
    depth_max: int = DEPTH_MAX,
    call_depth_max: int = CALL_DEPTH_MAX,
) -> tuple[WorkflowFile, Diagnostics, Needs]:
    """Parse a file and run all static checks. Return the workflow, its diagnostics and the needs of each job.

    Raise UnplannableWorkflow if the file has errors.
    """
    workflow, diagnostics = parse_workflow_untrusted(text, depth_max)
    if workflow is None:
        raise UnplannableWorkflow(file_name, diagnostics.problems)
    needs = _resolve_needs(diagnostics, workflow)
    if files is not None:
        check_calls(diagnostics, workflow, files, file_name, call_depth_max)
    _raise_on_errors(file_name, diagnostics)
    return workflow, diagnostics, needs


def parse_triggers(file_name: str, text: str | bytes) -> tuple[Trigger, ...]:
    """Return the triggers of a workflow. Raise UnplannableWorkflow if the file has errors."""
    with pause_gc():
        workflow, diagnostics, _ = read_workflow(file_name, text)
        check_filters(diagnostics, workflow.nodes["on"])
        _raise_on_errors(file_name, diagnostics)
        return workflow.triggers


def plan_jobs(
    file_name: str, workflow: WorkflowFile, diagnostics: Diagnostics, needs: Needs, contexts: Mapping[str, Json]
) -> Plan:
    """Plan a parsed workflow. `contexts` holds the github, inputs and vars contexts."""
    check_filters(diagnostics, workflow.nodes["on"])
    jobs = _plan_tasks(diagnostics, workflow, needs, contexts)
    concurrency, run_name = _evaluate_run_settings(diagnostics, workflow, contexts)
    _raise_on_errors(file_name, diagnostics)
    return Plan(
        file=file_name,
        name=workflow.name or file_name,
        run_name=run_name,
        events=tuple(trigger.event for trigger in workflow.triggers),
        inputs=workflow.inputs,
        env=workflow.env,
        defaults=workflow.defaults,
        jobs=jobs,
        warnings=diagnostics.problems,
        triggers=workflow.triggers,
        concurrency=concurrency,
        interface=workflow.interface,
    )


def _raise_on_errors(file_name: str, diagnostics: Diagnostics) -> None:
    if diagnostics.failed:
        raise UnplannableWorkflow(file_name, diagnostics.problems)


def choose_default_event(events: Sequence[str], has_inputs: bool) -> str:
    """Choose the event for a run that does not specify one. `events` must not be empty.

    Prefer workflow_dispatch if there are inputs, then the first of DEFAULT_EVENTS that is in `events`, and then the
    workflow's first event.
    """
    if has_inputs and DISPATCH in events:
        return DISPATCH
    return next((event for event in DEFAULT_EVENTS if event in events), events[0])


def resolve_event(file_name: str, workflow: WorkflowFile, event: str | None) -> str:
    """Return `event`, which defaults to workflow_dispatch if the workflow has that trigger, or else its first event.

    Raise UserError if the workflow has no trigger for the event.
    """
    events = [trigger.event for trigger in workflow.triggers]
    if event in events:
        return event
    if not events:
        raise UserError(f"{file_name} has no triggers")
    if event is None:
        return DISPATCH if DISPATCH in events else events[0]
    hint = f"submit it with --event {events[0]}, or add '{event}' to its 'on' section"
    raise UserError(f"{file_name} is not triggered by {event}; its triggers are {', '.join(events)}", hint)


def _resolve_event_inputs(
    workflow: WorkflowFile, event: str, supplied: Mapping[str, str], require: bool
) -> dict[str, Json]:
    if event == DISPATCH:
        return resolve_inputs(workflow.inputs, supplied, require=require)
    if supplied:
        raise UserError(f"the event {event} does not accept inputs", f"only {DISPATCH} accepts inputs")
    return {}


def _resolve_needs(diagnostics: Diagnostics, workflow: WorkflowFile) -> Needs:
    """Return the dependencies of each job, using the keys as declared in the file. Report unknown jobs and cycles."""
    keys = {fold_case(job.key): job.key for job in workflow.jobs}
    needs: dict[str, tuple[str, ...]] = {}
    for job in workflow.jobs:
        dependencies: dict[str, None] = {}
        for need in job.needs:
            key = keys.get(fold_case(need.job))
            if key is None:
                diagnostics.error(need.position, f"Job '{job.key}' depends on unknown job '{need.job}'.")
            else:
                dependencies[key] = None
        needs[job.key] = tuple(dependencies)
    if all(job.needs for job in workflow.jobs):
        diagnostics.error(workflow.nodes["jobs"], "The workflow must contain at least one job with no dependencies.")
    _check_cycles(diagnostics, workflow.jobs, needs)
    return needs


def _check_cycles(diagnostics: Diagnostics, jobs: tuple[JobFile, ...], needs: Needs) -> None:
    _, blocked = compute_stages(needs)
    jobs_by_key = {job.key: job for job in jobs}
    for cycle in find_cycles(needs, blocked):
        for dependent, dependency in pairwise(cycle):
            position = next(
                need.position for need in jobs_by_key[dependent].needs if fold_case(need.job) == fold_case(dependency)
            )
            diagnostics.error(
                position,
                f"Job '{dependent}' depends on job '{dependency}' which creates a cycle in the dependency graph. "
                f"({' -> '.join(cycle)})",
            )


def _plan_tasks(
    diagnostics: Diagnostics, workflow: WorkflowFile, needs: Needs, contexts: Mapping[str, Json]
) -> tuple[PlannedJob, ...]:
    """Return all tasks in dependency order, each with the ids of the tasks that it waits for."""
    stage, _ = compute_stages(needs)
    ids: dict[str, tuple[str, ...]] = {}
    tasks: list[PlannedJob] = []
    for job in sorted(workflow.jobs, key=lambda job: stage[job.key]):
        needed_ids = tuple(task for needed in needs[job.key] for task in ids[needed])
        matrix_jobs = plan_matrix_jobs(
            diagnostics, job, Dependencies(needed_ids, needs[job.key], stage[job.key]), contexts
        )
        ids[job.key] = tuple(matrix_job.id for matrix_job in matrix_jobs)
        tasks.extend(matrix_jobs)
        if len(tasks) > JOBS_MAX:
            diagnostics.error(
                job.position, f"the run has more than {JOBS_MAX} jobs after matrix expansion; split the workflow"
            )
            break
    return tuple(tasks)


def _evaluate_run_settings(
    diagnostics: Diagnostics, workflow: WorkflowFile, contexts: Mapping[str, Json]
) -> tuple[Concurrency | None, str | None]:
    """Evaluate the workflow-level `concurrency` and `run-name`."""
    static, nodes = StaticEvaluator(diagnostics, availability.RUN, contexts), workflow.nodes
    group, name = None, workflow.run_name
    try:
        if "concurrency" in nodes:
            group = evaluate_concurrency(static, nodes["concurrency"])
        if name is not None:
            name = to_text(static.evaluate_template(name, nodes["run-name"])).strip()
    except (EvaluationFailed, NeedsUnavailable):
        return None, None
    return group, name or None


def compute_stages(needs: Mapping[str, Sequence[str]]) -> tuple[dict[str, int], tuple[str, ...]]:
    """Return the stage of each runnable job, and the jobs that are blocked by a dependency cycle.

    `needs` maps each job to its dependencies, all of which must also be keys. A job's stage is the length of the
    longest dependency chain that leads to it. Runs in O(jobs + needs).

    Source: A. B. Kahn, "Topological sorting of large networks", 1962.
    """
    unmet_count = {job: len(needed) for job, needed in needs.items()}
    dependents: dict[str, list[str]] = {job: [] for job in needs}
    for job, needed in needs.items():
        for dependency in needed:
            dependents[dependency].append(job)
    stage = {job: 0 for job, count in unmet_count.items() if count == 0}
    ready = deque(stage)
    while ready:
        current = ready.popleft()
        for job in dependents[current]:
            unmet_count[job] -= 1
            stage[job] = max(stage.get(job, 0), stage[current] + 1)
            if unmet_count[job] == 0:
                ready.append(job)
    blocked = tuple(job for job, count in unmet_count.items() if count)
    return {job: stage[job] for job in needs if not unmet_count[job]}, blocked


def find_cycles(needs: Mapping[str, Sequence[str]], blocked: Sequence[str]) -> tuple[tuple[str, ...], ...]:
    """Return the cycles that block the `blocked` jobs, each as `(a, b, c, a)`, starting at its first job in the file.

    Every blocked job is part of a cycle or depends on one. If several cycles share a job, only one is returned.
    """
    blocked_set = set(blocked)
    seen: set[str] = set()
    job_cycles: list[tuple[str, ...]] = []
    for start in blocked:
        path: list[str] = []
        path_index: dict[str, int] = {}
        job = start
        while job not in seen and job not in path_index:
            path_index[job] = len(path)
            path.append(job)
            job = next(dependency for dependency in needs[job] if dependency in blocked_set)
        seen.update(path)
        if job in path_index:
            job_cycles.append(_rotate_cycle(path[path_index[job] :], blocked))
    return tuple(job_cycles)


def _rotate_cycle(cycle: list[str], order: Sequence[str]) -> tuple[str, ...]:
    rank = {job: index for index, job in enumerate(order)}
    first = min(range(len(cycle)), key=lambda index: rank[cycle[index]])
    return (*cycle[first:], *cycle[:first], cycle[first])
