"""Derive the task specifications of a run from its plan, and the run metadata that machine policies evaluate."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from typing import TYPE_CHECKING, Final, assert_never

from coterie_protocols.clock.ops import (
    ACTIONS_MAX,
    GROUP_CHARS_MAX,
    LABELS_MAX,
    PENDING_MAX,
    TASKS_MAX,
    ConcurrencyGroup,
    Placement,
    RunFacts,
    TaskSpec,
)
from coterie_protocols.errors import InvalidWorkflow
from coterie_protocols.scheduling.authority.trust import get_planned_origin
from coterie_protocols.scheduling.named_state.reservation import reserve_state_task
from coterie_protocols.workflow.model import (
    DEFAULT_OPTIONS,
    Call,
    Concurrency,
    Plan,
    PlannedJob,
    RunOptions,
    Step,
    Submission,
)
from coterie_protocols.workflow.planning.call_tasks import split_call
from coterie_protocols.workflow.planning.calls import resolve_call
from coterie_protocols.workflow.planning.cleanup_jobs import may_run_after_cancellation
from coterie_protocols.workflow.planning.job_images import (
    has_unknown_labels,
    list_job_images,
    list_uncontained_labels,
    require_images,
    reserve_for_options,
)
from coterie_protocols.workflow.planning.job_names import format_job_name
from coterie_protocols.workflow.planning.matrix_jobs import DEFERRED
from coterie_protocols.workflow.planning.run_options import matches_matrix, will_run
from coterie_protocols.workflow.planning.state_jobs import (
    has_state,
    reserve_for_state,
    reserve_placeholder,
    saves_after_stop,
)
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.action_reference import iter_action_names
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted
from coterie_protocols.workflow.syntax.tags import group_tags_by_job

if TYPE_CHECKING:
    from coterie_protocols.scheduling.authority.approval import Gate

WHOLE_RUN: Final = "run"
NO_GATES: "Final[Mapping[str, Gate]]" = {}

GATE_SUFFIX: Final = " (approval gate)"
"""Ends the id of a gate that an expansion creates. The deferred job already has the usual placeholder id."""

CHARS_MAX: Final = 256
NAMED_BYTES_MAX: Final = 24 * 1024
"""If the IDs and names of the tasks in one op take more than this, the names are omitted so that the op still fits."""


def build_task_specs(
    plan: Plan, placement: Placement, gates: "Mapping[str, Gate]" = NO_GATES, options: RunOptions = DEFAULT_OPTIONS
) -> tuple[TaskSpec, ...]:
    """Return one task per job in dependency order, or a single task for all jobs if the placement is `run`.

    `gates` holds the required approvals by job id. Raise InvalidWorkflow if there are more tasks than the clock allows
    per run, or if a single-task run needs too many labels, several concurrency groups, or an approval.
    """
    match placement:
        case "job":
            if len(plan.jobs) > TASKS_MAX:
                raise InvalidWorkflow(
                    f"{plan.file}: the run has {len(plan.jobs)} jobs after matrix expansion; at most {TASKS_MAX} "
                    "can be distributed",
                    "split the workflow, or submit it with --placement run",
                )
            return build_job_tasks(plan.jobs, gates, options)
        case "run":
            if gates:
                raise InvalidWorkflow(
                    f"{plan.file}: {next(iter(gates))} requires approval, which is not supported with --placement run",
                    "submit it with --placement job",
                )
            jobs = tuple(job for job in plan.jobs if will_run(job, options))
            task = _build_whole_run_task(replace(plan, jobs=jobs))
            labels = list_uncontained_labels(jobs)
            images = options.images.values() if has_unknown_labels(plan) else list_job_images(labels, options)
            task = require_images(reserve_for_options(task, replace(options, images={})), images)
            if options.has_state:
                task = reserve_for_state(task)
            if any(map(saves_after_stop, jobs)):
                task = reserve_state_task(task)
            return (task,)
        case _:
            assert_never(placement)


def build_job_tasks(
    jobs: Sequence[PlannedJob], gates: "Mapping[str, Gate]", options: RunOptions
) -> tuple[TaskSpec, ...]:
    """Return the tasks of a workflow's jobs.

    A job that has both an `if` and a concurrency group gets a placeholder task that evaluates the condition first.
    Otherwise, the job could cancel others in its group and then be skipped itself.
    """
    tasks: list[TaskSpec] = []
    for _, matrix in groupby(jobs, lambda job: job.job):
        combinations = _select_combinations(tuple(matrix), options)
        first = combinations[0]
        is_gated = any(job.id in gates for job in combinations)
        has_group = any(job.concurrency is not None for job in combinations)
        if first.if_ and has_group and not (first.deferred or is_gated or _is_split(first, options)):
            task = _apply_options(_build_condition_placeholder(first), first, options)
            tasks.append(replace(task, name="") if first.matrix else task)
            continue
        for job in combinations:
            gate_id = job.id if job.deferred else format_placeholder_id(job.id)
            tasks += _build_gate_or_tasks(job, gates, options, gate_id)
    return _complete_tasks(tasks, jobs, options)


def build_matrix_tasks(
    combinations: Sequence[PlannedJob], options: RunOptions, gates: "Mapping[str, Gate]" = NO_GATES
) -> tuple[TaskSpec, ...]:
    """Return the tasks that replace a placeholder."""
    tasks: list[TaskSpec] = []
    for job in _select_combinations(combinations, options):
        tasks += _build_gate_or_tasks(job, gates, options, job.id + GATE_SUFFIX)
    return _complete_tasks(tasks, combinations, options)


def _complete_tasks(tasks: Sequence[TaskSpec], jobs: Sequence[PlannedJob], options: RunOptions) -> tuple[TaskSpec, ...]:
    if options.has_state:
        tasks = list(map(reserve_placeholder, tasks))
        orderly = {job.job for job in jobs if saves_after_stop(job)}
        tasks = [reserve_state_task(task) if task.job in orderly else task for task in tasks]
    if options.images or options.has_pattern_secrets:
        uncontained = {job.job for job in jobs if job.container is None}
        tasks = [reserve_for_options(task, options, has_container=task.job not in uncontained) for task in tasks]
    return _limit_names(tasks, options)


def _limit_names(tasks: Sequence[TaskSpec], options: RunOptions) -> tuple[TaskSpec, ...]:
    """Drop names that take too much space, unless commit statuses depend on them."""
    size = sum(len(f"{task.id}{task.name}".encode(errors="replace")) for task in tasks)
    if options.name_style or size <= NAMED_BYTES_MAX:
        return tuple(tasks)
    return tuple(replace(task, name="") if task.name else task for task in tasks)


def _select_combinations(combinations: Sequence[PlannedJob], options: RunOptions) -> Sequence[PlannedJob]:
    """Return the selected combinations. If there are none, the first one stays to record that the job was skipped."""
    return [job for job in combinations if matches_matrix(job, options)] or combinations[:1]


def _build_gate_or_tasks(
    job: PlannedJob, gates: "Mapping[str, Gate]", options: RunOptions, gate_id: str
) -> tuple[TaskSpec, ...]:
    gate = gates.get(job.id)
    if gate is None or not will_run(job, options):
        return _build_tasks(job, options)
    if gate.awaits_expansion:
        return (replace(_apply_options(build_task_spec(job), job, options), role="nested"),)
    return (replace(_build_approval_placeholder(job, gate, options), id=gate_id),)


def _build_tasks(job: PlannedJob, options: RunOptions) -> tuple[TaskSpec, ...]:
    task = _apply_options(build_task_spec(job), job, options)
    if _is_split(job, options):
        return split_call(task)
    if has_state(job) and not task.deferred:
        task = reserve_for_state(task)
    # Any machine can evaluate the `if` of a job that will not run, and record why it was skipped.
    return (task if will_run(job, options) else replace(task, labels=(), group=None, omitted=True),)


def _is_split(job: PlannedJob, options: RunOptions) -> bool:
    return job.call is not None and options.has_rules_v3


def _apply_options(task: TaskSpec, job: PlannedJob, options: RunOptions) -> TaskSpec:
    """Name a job's task, and mark it if the job's `if` may hold after a cancellation."""
    if options.name_style:
        task = replace(task, name=format_job_name(job, options.name_style)[:CHARS_MAX])
    elif job.name not in (job.id, job.job):
        task = replace(task, name=job.name[:CHARS_MAX])
    if not options.has_rules_v3 or not may_run_after_cancellation(job.if_, has_failure=True):
        return task
    return replace(task, always=True, after_failure=not may_run_after_cancellation(job.if_))


def _build_approval_placeholder(job: PlannedJob, gate: "Gate", options: RunOptions) -> TaskSpec:
    """Return the placeholder task that represents a job or matrix job until it is approved.

    It holds the job's place in its concurrency group, unless the job may still be skipped and the run follows earlier
    rules. Those would let it cancel other jobs before the job's `if` has been evaluated.
    """
    task = build_task_spec(job)
    # The condition is evaluated before approval is requested, and so is whether the job is withheld.
    may_be_skipped = task.conditional or options.skips_other_platforms
    group = build_group(job.concurrency) if options.has_rules_v3 or not may_be_skipped else None
    task = _apply_options(replace(task, conditional=may_be_skipped), job, options)
    return replace(task, labels=gate.to_labels(), max_parallel=0, deferred=True, group=group)


def format_placeholder_id(job: str) -> str:
    """Return the id of a placeholder task.

    `job` is the key of a job whose `if` has not been evaluated yet, or the id of a job that is waiting for approval.
    """
    return f"{job} ({DEFERRED})"


def strip_placeholder(task: str) -> str:
    """Return the ID of the job that a task stands for while it waits for its condition, matrix or approval."""
    return task.removesuffix(format_placeholder_id("")).removesuffix(GATE_SUFFIX)


def _build_condition_placeholder(job: PlannedJob) -> TaskSpec:
    return TaskSpec(
        id=format_placeholder_id(job.job),
        job=job.job,
        needs=job.needs_jobs,
        labels=(),
        conditional=True,
        continue_on_error=job.continue_on_error is True,
        deferred=True,
    )


def build_task_spec(job: PlannedJob) -> TaskSpec:
    """Return the task for a job in a plan, or for a matrix job that `expand_job` produced."""
    return TaskSpec(
        id=job.id,
        job=job.job,
        needs=job.needs_jobs,
        labels=job.labels,
        conditional=bool(job.if_),
        continue_on_error=job.continue_on_error is True,
        fail_fast=job.strategy.fail_fast and job.strategy.job_total > 1,
        max_parallel=min(job.strategy.max_parallel, TASKS_MAX),
        deferred=job.deferred,
        group=None if job.deferred else build_group(job.concurrency),
        environment=format_environment(job.environment),
        state=job.state,
    )


def format_environment(name: str | None) -> str:
    """Return the name of an environment in the format of `TaskSpec`."""
    return (name or "").lower()[:CHARS_MAX]


def build_group(concurrency: Concurrency | None) -> ConcurrencyGroup | None:
    """Convert the `concurrency` of a run or task to the group that is recorded in the clock."""
    if concurrency is None:
        return None
    name = concurrency.group.lower()[:GROUP_CHARS_MAX]
    return ConcurrencyGroup(name, concurrency.cancel_in_progress, concurrency.pending_max)


def _build_whole_run_task(plan: Plan) -> TaskSpec:
    labels = tuple(dict.fromkeys(label for job in plan.jobs for label in job.labels))
    if len(labels) > LABELS_MAX:
        raise InvalidWorkflow(
            f"{plan.file}: its jobs require {len(labels)} labels in total; the limit for one machine is {LABELS_MAX}",
            "submit it with --placement job",
        )
    state = next((job.state for job in plan.jobs if job.state), "")  # its other writers wait in their steps
    return TaskSpec(WHOLE_RUN, WHOLE_RUN, (), labels, group=_build_whole_run_group(plan), state=state)


def _build_whole_run_group(plan: Plan) -> ConcurrencyGroup | None:
    """Return the job-level concurrency group of a run that executes as a single task.

    The run holds the group from start to finish. A newer run does not cancel or replace this run, because that would
    also affect the jobs that are outside the group.
    """
    names = {group.name for job in plan.jobs if (group := build_task_spec(job).group) is not None}
    run_group = build_group(plan.concurrency)
    names -= {run_group.name} if run_group is not None else set()
    if len(names) > 1:
        raise InvalidWorkflow(
            f"{plan.file}: its jobs use {len(names)} concurrency groups; a run on a single machine can use only one",
            "submit it with --placement job",
        )
    return ConcurrencyGroup(min(names), pending_max=PENDING_MAX) if names else None


def build_run_facts(submission: Submission, placement: Placement) -> RunFacts:
    """Return the metadata of a run that policies evaluate. Actions are keyed by the `job` field of the run's tasks."""
    git = submission.git
    called = _CalledActions(submission.files)
    jobs = {job.job: job for job in submission.plan.jobs}  # all jobs of a matrix have the same steps
    actions = {key: called.collect(job, submission.plan.file) for key, job in jobs.items()}
    if placement == "run":
        actions = {WHOLE_RUN: frozenset().union(*actions.values())}
    return RunFacts(
        repository=get_repository_name(git),
        ref=_drop_if_too_long(git.ref),
        actions={job: tuple(sorted(used)) for job, used in actions.items() if used},
        tags=group_tags_by_job(submission.files.get(submission.plan.file, ""), placement),
        workflow=_drop_if_too_long(submission.plan.file),
        provenance=git.provenance,
        is_trial=git.is_trial,
        pause_s=git.pause_s,
        untrusted=get_planned_origin(submission),
        kind=_drop_if_too_long(git.kind),
    )


def get_repository_name(git: RunMetadata) -> str:
    """Return the repository name in the format of `RunFacts`."""
    return _drop_if_too_long(git.origin or git.repository.lower())


def limit_run_facts(facts: RunFacts) -> RunFacts:
    """Drop the list of actions if it is too large to fit in an op."""
    actions = {action for used in (facts.actions or {}).values() for action in used}
    if len(actions) > ACTIONS_MAX or any(len(action) > CHARS_MAX for action in actions):
        return replace(facts, actions=None)
    return facts


def _drop_if_too_long(text: str) -> str:
    return text if len(text) <= CHARS_MAX else ""


class _CalledActions:
    """The actions that a run's reusable workflows use. Each workflow is parsed only once."""

    def __init__(self, files: Mapping[str, str]) -> None:
        self._files = files
        self._cache: dict[str, frozenset[str]] = {}

    def collect(self, job: PlannedJob, file: str) -> frozenset[str]:
        """Return the actions that a job in `file` uses, including those in the workflows that it calls."""
        return frozenset(self._iter_actions(job.steps, job.call, file))

    def _iter_actions(self, steps: Iterable[Step], call: Call | None, file: str) -> Iterator[str]:
        for step in steps:
            yield from iter_action_names(step.uses)
        if call is not None:
            yield from iter_action_names(call.uses)
            yield from self._collect_from_workflow(resolve_call(call.uses, file))

    def _collect_from_workflow(self, name: str) -> frozenset[str]:
        if name not in self._cache:
            self._cache[name] = frozenset()  # stops the recursion if the workflow calls itself
            workflow, _ = parse_workflow_untrusted(self._files.get(name, ""))
            jobs = workflow.jobs if workflow else ()
            self._cache[name] = frozenset(
                action for job in jobs for action in self._iter_actions(job.steps, job.call, name)
            )
        return self._cache[name]
