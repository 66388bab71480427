"""Translates an engine workflow into a distributed run."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from coterie.engine.distributed.checks import Placement, check_distributable, list_caveats
from coterie.engine.distributed.division import BATCHES_MAX, MapLimits
from coterie.engine.distributed.job_builder import Job, JobBuilder, list_labels
from coterie.engine.distributed.payload import (
    WORKFLOW_JOB_ID,
    QueueOptions,
    RunOptions,
    build_payload,
)
from coterie.engine.model import Json, StepSpec, WorkflowSpec, validate_inputs
from coterie.engine.planning.plan import make_plan
from coterie.engine.planning.spec_values import InvalidSpec
from coterie.engine.steps.factory import StepExecutorFactory
from coterie.engine.template_checks import find_reference_problems
from coterie.engine.templates import find_template_references
from coterie.generated.steps import sanitize_name
from coterie.lists.pilots import Fleet
from coterie.lists.plan import Plan
from coterie_protocols.names import BATCH_SUFFIX, DISPATCH_SUFFIX, ITEMS_SUFFIX, TASKS_MAX
from coterie_protocols.resources import parse_request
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
    count_machines: Callable[[Sequence[str]], int] = lambda _: 1
    labels: Sequence[str] = ()
    """What the machines need to load the run's functions and values."""

    def find_fleet(self, step: StepSpec) -> Fleet:
        labels = list_labels([step])
        slots = max(1, self.count_slots(labels))
        return Fleet(max(1, self.count_machines(labels)), slots, reserves=bool(parse_request(labels)))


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
    builder = JobBuilder(full_spec, source, None)
    if distribution is not None:
        builder = JobBuilder(full_spec, source, distribution.options, distribution.project, distribution.labels)
    if distribution is not None and placement == "job":
        builder, undivided = _plan_maps(builder, distribution)
        caveats += tuple(f"the map {id_} is one job: use fewer steps, or a short, distinct ID" for id_ in undivided)
    jobs = builder.build_whole_workflow() if placement == "run" else builder.build_steps()
    return DistributedPlan(_encode(spec, jobs), build_payload(full_spec, resolved_inputs, builder.options), caveats)


def plan_map(spec: WorkflowSpec, plan: Plan, distribution: Distribution, *, source: bool) -> DistributedPlan:
    """Like `plan_distribution`, for a workflow whose only step is a map, and whose list the caller uploads."""
    make_plan(spec, check_step=StepExecutorFactory.check_step)
    check_distributable(spec, "job")
    [step] = spec.steps
    queue = QueueOptions({step.id: distribution.find_fleet(step)}, has_exact_results=True)
    options = replace(distribution.options, queue=queue)
    jobs = JobBuilder(spec, source, options, distribution.project, distribution.labels).build_list(plan)
    return DistributedPlan(_encode(spec, jobs), build_payload(spec, {}, options))


def _encode(spec: WorkflowSpec, jobs: Mapping[str, Job]) -> str:
    document = {"name": sanitize_name(spec.name or spec.id), "on": EVENT, "jobs": jobs}
    return json.dumps(document, ensure_ascii=False, indent=1)


def _plan_maps(builder: JobBuilder, distribution: Distribution) -> tuple[JobBuilder, list[str]]:
    """Return a builder for the maps whose added jobs fit in the run, and the IDs of the others."""
    steps = builder.spec.steps
    options = distribution.options
    ids = {step.id.lower() for step in steps}
    suffixes = (ITEMS_SUFFIX, BATCH_SUFFIX, *([DISPATCH_SUFFIX] if options.queue else []))

    def is_available(id_: str) -> bool:
        return validate_id(id_) is None and id_.lower() not in ids

    all_maps = [step for step in steps if step.type == "map"]
    maps = [step for step in all_maps if all(is_available(step.id + suffix) for suffix in suffixes)]
    jobs_per_map = (TASKS_MAX - len(steps)) // max(1, len(maps))
    # One job lists the items. Another is the dispatcher, or expands to the batches.
    batches_max = min(BATCHES_MAX, jobs_per_map - 2)
    if batches_max < 1:
        maps = []
    fleets = {step.id: distribution.find_fleet(step) for step in maps}
    if options.queue is None:
        options = replace(options, maps={id_: MapLimits(fleet.slots, batches_max) for id_, fleet in fleets.items()})
    else:
        options = replace(options, queue=replace(options.queue, maps=fleets))
    builder = replace(builder, options=options, pilots_max=batches_max)
    return builder, [step.id for step in all_maps if step.id not in fleets]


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
