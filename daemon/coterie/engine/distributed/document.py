"""Translates an engine workflow into a distributed run."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from coterie.engine.distributed.batch_jobs import sanitize_name
from coterie.engine.distributed.checks import Placement, check_distributable, list_caveats
from coterie.engine.distributed.division import BATCHES_MAX, MapLimits
from coterie.engine.distributed.job_builder import JobBuilder, list_labels
from coterie.engine.distributed.payload import (
    WORKFLOW_JOB_ID,
    RunOptions,
    build_payload,
)
from coterie.engine.model import Json, StepSpec, WorkflowSpec, validate_inputs
from coterie.engine.planning.plan import make_plan
from coterie.engine.planning.spec_values import InvalidSpec
from coterie.engine.steps.factory import StepExecutorFactory
from coterie.engine.template_checks import find_reference_problems
from coterie.engine.templates import find_template_references
from coterie_protocols.names import BATCH_SUFFIX, ITEMS_SUFFIX, TASKS_MAX
from coterie_protocols.workflow.syntax.steps import validate_id

EVENT: Final = "workflow_dispatch"

OUTPUTS_JOB_ID: Final = "outputs"
"""The ID of the job that evaluates the workflow's outputs."""


@dataclass(frozen=True, slots=True)
class Distribution:
    """The options of a run whose jobs need release 0.6.

    `count_slots` returns the number of jobs with certain labels that can run at once. For the rest, see `RunOptions`.
    """

    count_slots: Callable[[Sequence[str]], int]
    options: RunOptions
    project: str = ""
    """The value of PROJECT_VARIABLE."""


@dataclass(frozen=True, slots=True)
class DistributedPlan:
    """A run to submit. `text` is a GitHub Actions workflow triggered by EVENT, and `payload` is the event payload.

    The run itself always has placement `job`. `notes` describe where its behavior differs from the workflow's.
    """

    text: str
    payload: Mapping[str, Json]
    notes: tuple[str, ...] = ()


def plan_distribution(
    spec: WorkflowSpec,
    inputs: Mapping[str, Json],
    *,
    placement: Placement,
    source: bool,
    distribution: Distribution | None = None,
) -> DistributedPlan:
    """Translate a workflow into a run with one job per step or, with placement `run`, a single job.

    Without a `distribution`, every release can run the jobs: maps are not divided, and results must be small.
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
    options = distribution.options if distribution else None
    if distribution is not None and placement == "job":
        limits = _plan_maps(full_spec, distribution)
        options = replace(distribution.options, maps=limits)
        undivided = [step.id for step in spec.steps if step.type == "map" and step.id not in limits]
        caveats += tuple(f"the map {id_} is one job: use fewer steps, or a short, distinct ID" for id_ in undivided)
    builder = JobBuilder(full_spec, source, options, distribution.project if distribution else "")
    jobs = builder.build_whole_workflow() if placement == "run" else builder.build_steps()
    document = {"name": sanitize_name(spec.name or spec.id), "on": EVENT, "jobs": jobs}
    text = json.dumps(document, ensure_ascii=False, indent=1)
    return DistributedPlan(text, build_payload(full_spec, resolved_inputs, options), caveats)


def _plan_maps(spec: WorkflowSpec, distribution: Distribution) -> dict[str, MapLimits]:
    """Return the limits of the maps whose added jobs fit in the run."""
    ids = {step.id.lower() for step in spec.steps}

    def is_available(id_: str) -> bool:
        return validate_id(id_) is None and id_.lower() not in ids

    maps = [step for step in spec.steps if step.type == "map"]
    maps = [step for step in maps if is_available(step.id + ITEMS_SUFFIX) and is_available(step.id + BATCH_SUFFIX)]
    jobs_per_map = (TASKS_MAX - len(spec.steps)) // max(1, len(maps))
    batches_max = min(BATCHES_MAX, jobs_per_map - 2)  # one job divides the items, and one expands to the batches
    if batches_max < 1:
        return {}
    return {step.id: MapLimits(max(1, distribution.count_slots(list_labels([step]))), batches_max) for step in maps}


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


def collect_outputs(results: Mapping[str, Json], spec: WorkflowSpec, placement: Placement) -> dict[str, Json]:
    """Return the workflow's outputs that are available so far, from `output` steps and declared outputs."""
    if placement == "run":
        return dict(results.get(WORKFLOW_JOB_ID, {}))
    outputs: dict[str, Json] = {}
    for step in add_outputs_step(spec).steps:
        if step.type == "output":
            outputs |= results.get(step.id, {})
    return outputs
