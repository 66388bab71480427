"""Translates an engine workflow into a distributed run and reads back its results.

Workflows that use features which require a single engine are rejected.
"""

import json
import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, assert_never

from coterie.engine.distributed.payload import (
    COMMAND,
    OUTPUT_NAMES,
    STEP_VARIABLE,
    build_payload,
    find_required_steps,
    iter_nested_steps,
    iter_with_nested,
)
from coterie.engine.model import Json, StepSpec, WorkflowSpec, validate_inputs
from coterie.engine.planning.plan import make_plan
from coterie.engine.planning.plan_checks import get_branch_names
from coterie.engine.planning.spec_values import InvalidSpec
from coterie.engine.steps.factory import StepExecutorFactory
from coterie.engine.template_checks import find_reference_problems
from coterie.engine.templates import find_template_references
from coterie_protocols.clock.ops import TASKS_MAX
from coterie_protocols.errors import UserError
from coterie_protocols.resources import NO_RESOURCES, Resources
from coterie_protocols.workflow.syntax.steps import validate_id

Placement = Literal["job", "run"]
LISTED_STEPS_MAX: Final = 5
MACHINE_RESOURCES: Final = frozenset({"cpu", "memory", "disk", "gpu"})
"""Resources that describe a machine's capacity. All other resources are user-defined."""

EVENT: Final = "workflow_dispatch"
ANY_PEER: Final = "self-hosted"
"""A label that every peer has."""

JOB_TIMEOUT_MINUTES: Final = 7 * 24 * 60.0
"""The timeout of each job. Steps have their own timeouts, but only if the workflow sets them."""

WORKFLOW_JOB_ID: Final = "workflow"
"""The ID of the job that runs an entire workflow on one peer."""

OUTPUTS_JOB_ID: Final = "outputs"
"""The ID of the job that evaluates the workflow's outputs."""

ALWAYS: Final = "always()"
"""Makes a job eligible once its dependencies have finished with any result. Further terms restrict this."""

CONDITION_NEEDS_MAX: Final = 32
"""The maximum number of dependencies in a job's condition.

Each dependency uses up to 550 of the 21,000 characters that a condition may have.
"""

_UNSUCCESSFUL_RESULTS: Final = ("failure", "cancelled")


@dataclass(frozen=True, slots=True)
class DistributedPlan:
    """A run to submit. `text` is a GitHub Actions workflow triggered by EVENT, and `payload` is the event payload.

    The run itself always has placement `job`. `notes` describe where its behavior differs from the workflow's.
    """

    text: str
    payload: Mapping[str, Json]
    notes: tuple[str, ...] = ()


def plan_distribution(
    spec: WorkflowSpec, inputs: Mapping[str, Json], *, placement: Placement, source: bool
) -> DistributedPlan:
    """Translate a workflow into a run with one job per step or, with placement `run`, a single job.

    If `source` is true, the jobs check out the submitted source tree. Raise InvalidWorkflow, BadInputs, or
    NotDistributableError listing all features that distributed runs do not support.
    """
    make_plan(spec, check_step=StepExecutorFactory.check_step)
    problems = find_reference_problems(spec)
    if problems:
        raise InvalidSpec(problems)
    resolved_inputs = validate_inputs(spec, inputs)
    check_distributable(spec, placement)
    caveats = list_caveats(spec, placement)
    full_spec = spec if placement == "run" else add_outputs_step(spec)
    jobs = (
        {WORKFLOW_JOB_ID: _build_job(spec.name or spec.id, source, spec.steps)}
        if placement == "run"
        else _build_jobs(full_spec, source)
    )
    document = {"name": _sanitize_name(spec.name or spec.id), "on": EVENT, "jobs": jobs}
    return DistributedPlan(
        json.dumps(document, ensure_ascii=False, indent=1), build_payload(full_spec, resolved_inputs), caveats
    )


def add_outputs_step(spec: WorkflowSpec) -> WorkflowSpec:
    """Return the workflow with its declared outputs converted to a final `output` step."""
    if not spec.outputs:
        return spec
    used_ids = {step.id.lower() for step in spec.steps}
    number, id_ = 1, OUTPUTS_JOB_ID
    while id_ in used_ids:
        number += 1
        id_ = f"{OUTPUTS_JOB_ID}-{number}"
    referenced = find_template_references(dict(spec.outputs)).steps
    needs = tuple(step.id for step in spec.steps if step.id in referenced)
    values: dict[str, Json] = {"values": dict(spec.outputs)}
    step = StepSpec(id_, "output", needs, "Outputs of the workflow", values, merge="ended")
    return replace(spec, steps=(*spec.steps, step), outputs={})


def _build_jobs(spec: WorkflowSpec, source: bool) -> dict[str, Any]:
    return {step.id: _build_step_job(step, spec, source) for step in spec.steps}


def _build_step_job(step: StepSpec, spec: WorkflowSpec, source: bool) -> dict[str, Any]:
    job = _build_job(step.name or step.id, source, [step])
    needs = find_required_steps(step, spec)
    if needs:
        job["needs"] = list(needs)
        job["if"] = build_job_condition(step, spec)
    if step.tolerated:
        job["continue-on-error"] = True
    if spec.timeout_s is not None:
        job["timeout-minutes"] = min(JOB_TIMEOUT_MINUTES, spec.timeout_s / 60)
    job["steps"][-1]["env"] = {STEP_VARIABLE: step.id}
    return job


def list_resource_labels(steps: Iterable[StepSpec]) -> tuple[str, ...]:
    """Return the labels that request the largest amount of each resource among the steps and their nested steps."""
    request = NO_RESOURCES
    for amounts in (inner.resources for step in steps for inner in iter_with_nested(step)):
        memory, disk, gpus = (math.ceil(amounts.get(name, 0)) for name in ("memory", "disk", "gpu"))
        request = request.combine(Resources(round(1000 * amounts.get("cpu", 0)), memory, disk, gpus), max)
    return request.to_labels()


def _build_job(name: str, source: bool, steps: Iterable[StepSpec]) -> dict[str, Any]:
    labels = list_resource_labels(steps)
    checkout = [{"uses": "actions/checkout@v4"}] if source else []
    return {
        "name": _sanitize_name(name),
        "runs-on": [ANY_PEER, *labels] if labels else ANY_PEER,
        "timeout-minutes": JOB_TIMEOUT_MINUTES,
        "outputs": {output: f"${{{{ steps.step.outputs.{output} }}}}" for output in OUTPUT_NAMES},
        "steps": [*checkout, {"id": "step", "name": _sanitize_name(name), "run": COMMAND}],
    }


def _sanitize_name(name: str) -> str:
    """Make a name safe for a workflow file by breaking up expressions and replacing unprintable characters."""
    return "".join(character if character.isprintable() else " " for character in name.replace("${{", "$ {{"))


def build_job_condition(step: StepSpec, spec: WorkflowSpec) -> str:
    """Build the `if` of the job for a step that has dependencies or reads the results of other steps.

    With more than CONDITION_NEEDS_MAX dependencies, the merge rule is omitted. The job then starts, evaluates the rule
    itself from the results of its dependencies, and reports the step as skipped if necessary.
    """
    branch_terms = [f"needs.{id_}.outputs.arm == {_quote_literal(branch)}" for id_, branch in step.arms.items()]
    return " && ".join([ALWAYS, *branch_terms, *([] if _is_checked_in_job(step) else _build_merge_terms(step, spec))])


def _build_merge_terms(step: StepSpec, spec: WorkflowSpec) -> list[str]:
    needs = tuple(dict.fromkeys(step.needs))
    may_skip_ids = {other.id for other in spec.steps if other.if_ or _is_checked_in_job(other)}
    completed = [_build_completed_term(need, need in may_skip_ids) for need in needs]
    if not needs or step.merge == "ended":
        return []
    if len(needs) == 1:
        return completed
    match step.merge:
        case "all":
            return completed
        case "any" | "first":
            return [_join_with_or(completed)]
        case "none-failed":
            return [
                *(f"needs.{need}.result != '{result}'" for need in needs for result in _UNSUCCESSFUL_RESULTS),
                _join_with_or(completed),
            ]
        case _:
            assert_never(step.merge)


def _is_checked_in_job(step: StepSpec) -> bool:
    return len(step.needs) > CONDITION_NEEDS_MAX


def _build_completed_term(need: str, may_skip: bool) -> str:
    """Build the term that is true if a dependency completed or its failure was tolerated.

    A job that skips its own step also has the result `success`, so its `state` output must be checked too.
    """
    succeeded = f"needs.{need}.result == 'success'"
    return f"({succeeded} && needs.{need}.outputs.state != 'skipped')" if may_skip else succeeded


def _join_with_or(terms: list[str]) -> str:
    return f"({' || '.join(terms)})"


def _quote_literal(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"


def read_results(run: Mapping[str, Any]) -> dict[str, Json]:
    """Return the results of a run's completed steps, by ID. With placement `run` there is only one result."""
    return {
        str(job["id"]): json.loads(job["outputs"].get("result") or "null")
        for job in run["jobs"]
        if job["outputs"].get("state") == "completed"
    }


def read_outputs(run: Mapping[str, Any], spec: WorkflowSpec, placement: Placement) -> dict[str, Json]:
    """Return the workflow's outputs that are available so far, from `output` steps and declared outputs."""
    results = read_results(run)
    if placement == "run":
        return dict(results.get(WORKFLOW_JOB_ID, {}))
    outputs: dict[str, Json] = {}
    for step in add_outputs_step(spec).steps:
        if step.type == "output":
            outputs |= results.get(step.id, {})
    return outputs


class NotDistributableError(UserError):
    """The workflow uses features that require all steps to run in one engine."""

    code = "cannot-spread"
    exit_code = 65


def check_distributable(spec: WorkflowSpec, placement: Placement) -> None:
    """Raise NotDistributableError, listing all reasons, if the workflow cannot run with this placement."""
    problems = list(_check_run_placement(spec) if placement == "run" else _check_job_placement(spec))
    if problems:
        raise NotDistributableError(
            f"{spec.id} cannot be distributed with placement {placement}: {'; '.join(dict.fromkeys(problems))}",
            "submit it with placement local to run all steps in one engine",
        )


def list_caveats(spec: WorkflowSpec, placement: Placement) -> tuple[str, ...]:
    """Return the ways in which the distributed run behaves differently from a single engine."""
    return () if placement == "run" else tuple(_iter_job_caveats(spec))


def _check_run_placement(spec: WorkflowSpec) -> Iterator[str]:
    if not spec.steps:
        yield "it has no steps"
    for step, inner in iter_nested_steps(spec):
        reason = _check_interactive(inner)
        if reason is None and inner.type == "workflow" and inner.config.get("document") is None:
            reason = "refers to a workflow by ID, which only the local engine can resolve: provide its document"
        if reason is not None:
            yield f"step '{step.id}' {reason}"


def _check_job_placement(spec: WorkflowSpec) -> Iterator[str]:
    if not spec.steps:
        yield "it has no steps"
    if len(spec.steps) + bool(spec.outputs) > TASKS_MAX:
        yield f"it has {len(spec.steps)} steps, but a run is limited to {TASKS_MAX} jobs (use map, or placement run)"
    yield from _check_ids(spec)
    for step, inner in iter_nested_steps(spec):
        reason = _check_interactive(inner)
        if reason is None and inner.type == "workflow":
            reason = "runs another workflow: submit that workflow separately, or use placement run"
        reasons = [*([] if reason is None else [reason]), *_check_step(inner)]
        yield from (f"step '{step.id}' {message}" for message in reasons)


def _check_interactive(step: StepSpec) -> str | None:
    if step.type == "input":
        return "waits for input, which a job cannot receive: use a workflow input instead"
    if step.type == "wait" and step.config.get("signal") is not None:
        return "waits for a signal, which a job cannot receive"
    if step.type == "wait" and step.config.get("execution") is not None:
        return "waits for an execution, which exists only in one machine's engine"
    return None


def _check_step(step: StepSpec) -> Iterator[str]:
    if step.merge == "first" and len(step.needs) > 1:
        yield "uses `merge: first`, but a job starts only after all of its needs have finished: use `merge: any`"
    if step.compensate is not None:
        yield "has a compensation, which requires one machine to run the whole workflow: use placement run"
    if step.key:
        yield f"has the concurrency key '{step.key}', which is not enforced across machines: use placement run"
    custom = sorted(step.resources.keys() - MACHINE_RESOURCES)
    if custom:
        yield f"uses per-machine resources ({', '.join(custom)}): use placement run, or labels"
    # GitHub Actions expressions compare strings case-insensitively.
    branches = get_branch_names(step) if step.type == "conditional" else ()
    folded = [branch.lower() for branch in branches]
    ambiguous = [branch for branch in branches if folded.count(branch.lower()) > 1]
    if ambiguous:
        yield f"has branches {' and '.join(ambiguous)}, which differ only by case: rename one"


def _check_ids(spec: WorkflowSpec) -> Iterator[str]:
    folded: dict[str, str] = {}
    for step in spec.steps:
        if validate_id(step.id) is not None:
            yield f"step id '{step.id}' is not a valid job id (it has 100 characters or starts with __): rename it"
        other = folded.setdefault(step.id.lower(), step.id)
        if other != step.id:
            yield f"step ids '{other}' and '{step.id}' differ only by case: rename one"


def _iter_job_caveats(spec: WorkflowSpec) -> Iterator[str]:
    if spec.max_parallel:
        yield "max_parallel is ignored: parallelism is limited by the machines' slots"
    if spec.fail_fast:
        yield "fail_fast is ignored: after a failure, steps that do not depend on the failed step still run"
    if spec.timeout_s is not None:
        yield f"the timeout of {spec.timeout_s:g} s applies to each step separately"
    ignored_settings = {
        "priority is ignored: all steps use the priority of the run": [
            step.id for step in spec.steps if step.priority != spec.priority
        ],
        "queue_timeout is ignored: steps wait for a machine indefinitely": [
            step.id for step in spec.steps if step.queue_timeout_s is not None
        ],
    }
    for text, step_ids in ignored_settings.items():
        if step_ids:
            yield (
                f"{text} (affects "
                f"{', '.join(step_ids[:LISTED_STEPS_MAX])}{', …' if len(step_ids) > LISTED_STEPS_MAX else ''})"
            )
