"""Translates an engine workflow into a distributed run."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import product
from typing import Final

from coterie.engine.distributed.checks import NotDistributableError, Placement, check_distributable, list_caveats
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
from coterie_protocols.run_kinds import RunKind
from coterie_protocols.workflow.syntax.steps import validate_id

EVENT: Final = "workflow_dispatch"

OUTPUTS_JOB_ID: Final = "outputs"
"""The ID of the job that evaluates the workflow's outputs."""


@dataclass(frozen=True, slots=True)
class Distribution:
    """The options of a run, and the machines that could run it.

    `count_slots` returns the number of jobs with certain labels that can run at once. For the rest, see `RunOptions`.
    """

    count_slots: Callable[[Sequence[str]], int] = lambda _: 1
    options: RunOptions = field(default_factory=RunOptions)
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    """The variables that describe the project to the runner of each job."""
    count_machines: Callable[[Sequence[str]], int] = lambda _: 1
    labels: Sequence[str] = ()
    """What the machines need to load the run's functions and values."""
    package_secrets: Sequence[str] = ()
    """Those that the installation of the requirements gets."""

    def find_fleet(self, step: StepSpec) -> Fleet:
        labels = list_labels([step])
        slots = max(1, self.count_slots(labels))
        return Fleet(max(1, self.count_machines(labels)), slots, reserves=bool(parse_request(labels)))


ONE_SLOT: Final = Distribution()


@dataclass(frozen=True, slots=True)
class DistributedPlan:
    """A run to submit. `text` is a GitHub Actions workflow triggered by EVENT, and `payload` is the event payload.

    The run itself always has placement `job`. `notes` describe where its behavior differs from the workflow's.
    """

    text: str
    payload: Mapping[str, Json]
    kind: RunKind
    notes: tuple[str, ...] = ()


def choose_kind(spec: WorkflowSpec, placement: Placement) -> RunKind:
    if placement == "run" or all(step.type != "map" for step in spec.steps):
        return "workflow"
    return "map" if len(add_outputs_step(spec).steps) == 1 else "workflow_with_maps"


def plan_distribution(
    spec: WorkflowSpec,
    inputs: Mapping[str, Json],
    *,
    placement: Placement,
    source: bool,
    distribution: Distribution = ONE_SLOT,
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
    full_spec = spec if placement == "run" else add_outputs_step(spec)
    maps = [step for step in spec.steps if step.type == "map" and placement == "job"]
    builder = _create_builder(full_spec, maps, distribution, source)
    jobs = builder.build_whole_workflow() if placement == "run" else builder.build_steps()
    queue = replace(distribution.options.queue or QueueOptions(), maps=builder.fleets)
    payload = build_payload(full_spec, resolved_inputs, replace(distribution.options, queue=queue))
    return DistributedPlan(_encode(spec, jobs), payload, choose_kind(spec, placement), list_caveats(spec, placement))


def plan_map(
    spec: WorkflowSpec,
    plan: Plan,
    distribution: Distribution,
    *,
    source: bool,
    env: Mapping[str, str] | None = None,
    secrets: Sequence[str] = (),
) -> DistributedPlan:
    """Like `plan_distribution`, for a workflow whose only step is a map, and whose list the caller uploads."""
    make_plan(spec, check_step=StepExecutorFactory.check_step)
    check_distributable(spec, "job")
    builder = _create_builder(spec, spec.steps, replace(distribution, package_secrets=secrets), source)
    queue = QueueOptions(builder.fleets, has_exact_results=True, is_strict=True, env=env or {})
    payload = build_payload(spec, {}, replace(distribution.options, queue=queue))
    return DistributedPlan(_encode(spec, builder.build_list(plan, secrets)), payload, "map")


def _encode(spec: WorkflowSpec, jobs: Mapping[str, Job]) -> str:
    document = {"name": sanitize_name(spec.name or spec.id), "on": EVENT, "jobs": jobs}
    return json.dumps(document, ensure_ascii=False, indent=1)


def _create_builder(
    spec: WorkflowSpec, maps: Sequence[StepSpec], distribution: Distribution, has_source: bool
) -> JobBuilder:
    """Raise NotDistributableError unless the jobs that the `maps` add fit in the run."""
    ids = {step.id.lower() for step in spec.steps}
    for step, suffix in product(maps, (ITEMS_SUFFIX, BATCH_SUFFIX, DISPATCH_SUFFIX)):
        job = step.id + suffix
        problem = "a step has that ID" if job.lower() in ids else validate_id(job)
        if problem:
            raise NotDistributableError(f"the map {step.id} needs the job {job}: {problem}", "give it another ID")
    jobs_per_map = (TASKS_MAX - len(spec.steps)) // max(1, len(maps))
    pilots_max = jobs_per_map - 2  # one job lists the items, and another is the dispatcher
    if maps and pilots_max < 1:
        raise NotDistributableError(
            f"the workflow needs more than {TASKS_MAX} jobs: one for each step, and three more for each map",
            "use fewer steps, or placement run",
        )
    fleets = {step.id: distribution.find_fleet(step) for step in maps}
    requirements = distribution.options.requirements
    return JobBuilder(
        spec,
        has_source,
        requirements,
        fleets,
        distribution.env,
        distribution.labels,
        pilots_max,
        distribution.package_secrets,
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


def collect_outputs(results: Mapping[str, Json], spec: WorkflowSpec, placement: Placement) -> dict[str, Json]:
    """Return the workflow's outputs that are available so far, from `output` steps and declared outputs."""
    if placement == "run":
        return dict(results.get(WORKFLOW_JOB_ID, {}))
    outputs: dict[str, Json] = {}
    for step in add_outputs_step(spec).steps:
        if step.type == "output":
            outputs |= results.get(step.id, {})
    return outputs
