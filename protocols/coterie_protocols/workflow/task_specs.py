"""Derive the task specifications of a run from its plan, and the run metadata that machine policies evaluate."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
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
from coterie_protocols.clock.provenance import read_provenance
from coterie_protocols.errors import InvalidWorkflow
from coterie_protocols.workflow.action_reference import iter_action_names
from coterie_protocols.workflow.calls import resolve_call
from coterie_protocols.workflow.matrix_jobs import DEFERRED
from coterie_protocols.workflow.model import TRIAL_KEY, Call, Concurrency, Plan, PlannedJob, Step, Submission
from coterie_protocols.workflow.parser import parse_workflow_untrusted
from coterie_protocols.workflow.static_contexts import ORIGIN_KEY
from coterie_protocols.workflow.tags import group_tags_by_job

if TYPE_CHECKING:
    from coterie_protocols.scheduling.approval import Gate

WHOLE_RUN: Final = "run"
NO_GATES: "Final[Mapping[str, Gate]]" = {}

CHARS_MAX: Final = 256


def build_task_specs(plan: Plan, placement: Placement, gates: "Mapping[str, Gate]" = NO_GATES) -> tuple[TaskSpec, ...]:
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
            return _build_job_tasks(plan, gates)
        case "run":
            if gates:
                raise InvalidWorkflow(
                    f"{plan.file}: {next(iter(gates))} requires approval, which is not supported with --placement run",
                    "submit it with --placement job",
                )
            return (_build_whole_run_task(plan),)
        case _:
            assert_never(placement)


def _build_job_tasks(plan: Plan, gates: "Mapping[str, Gate]") -> tuple[TaskSpec, ...]:
    """Return one task per job.

    A job that has both an `if` and a concurrency group gets a placeholder task that evaluates the condition first.
    Otherwise, the job could cancel others in its group and then be skipped itself.
    """
    gated = {job.job for job in plan.jobs if job.id in gates}
    conditional = {job.job for job in plan.jobs if job.if_ and job.concurrency is not None and not job.deferred} - gated
    tasks = (
        _build_approval_placeholder(job, gates[job.id])
        if job.id in gates
        else _build_condition_placeholder(job)
        if job.job in conditional
        else build_task_spec(job)
        for job in plan.jobs
    )
    return tuple({task.id: task for task in tasks}.values())


def _build_approval_placeholder(job: PlannedJob, gate: "Gate") -> TaskSpec:
    """Return the placeholder task that represents a job or matrix job until it is approved."""
    task = build_task_spec(job)
    id = job.id if job.deferred else format_placeholder_id(job.id)
    return replace(task, id=id, labels=gate.to_labels(), max_parallel=0, deferred=True, group=None)


def format_placeholder_id(job: str) -> str:
    """Return the id of a placeholder task.

    `job` is the key of a job whose `if` has not been evaluated yet, or the id of a job that is waiting for approval.
    """
    return f"{job} ({DEFERRED})"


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
        group=build_group(job.concurrency),
    )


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
            f"{plan.file}: its jobs require {len(labels)} labels in total; the limit for one peer is {LABELS_MAX}",
            "submit it with --placement job",
        )
    return TaskSpec(WHOLE_RUN, WHOLE_RUN, (), labels, group=_build_whole_run_group(plan))


def _build_whole_run_group(plan: Plan) -> ConcurrencyGroup | None:
    """Return the job-level concurrency group of a run that executes as a single task.

    The run holds the group from start to finish. A newer run does not cancel or replace this run, because that would
    also affect the jobs that are outside the group.
    """
    names = {group.name for job in plan.jobs if (group := build_group(job.concurrency)) is not None}
    run_group = build_group(plan.concurrency)
    names -= {run_group.name} if run_group is not None else set()
    if len(names) > 1:
        raise InvalidWorkflow(
            f"{plan.file}: its jobs use {len(names)} concurrency groups; a run on a single peer can use only one",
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
        ref=_drop_if_too_long(git.get("ref", "")),
        actions={job: tuple(sorted(used)) for job, used in actions.items() if used},
        tags=group_tags_by_job(submission.files.get(submission.plan.file, ""), placement),
        workflow=_drop_if_too_long(submission.plan.file),
        provenance=read_provenance(git),
        is_trial=TRIAL_KEY in git,
    )


def get_repository_name(git: Mapping[str, str]) -> str:
    """Return the repository name in the format of `RunFacts`."""
    return _drop_if_too_long(git.get(ORIGIN_KEY) or git.get("repository", "").lower())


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
