"""Places one task of a cluster run in its workflow, and computes the results of the tasks that run no steps.

A machine that claims a job of a called workflow evaluates the chain of calls again, from the results of the callers'
dependencies. Inputs and secrets therefore never enter the clock.
"""

from collections.abc import Sequence
from dataclasses import replace

from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.output.masks import Masker
from coterie.actions.runner.runs.job_evaluator import JobEvaluator
from coterie.actions.runner.runs.run_machine import close_call
from coterie.actions.runner.runs.workflow_instance import WorkflowInstance
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.effects import NeedResult, StartTask
from coterie_protocols.errors import UserError
from coterie_protocols.names import qualify_name
from coterie_protocols.workflow.authority.environments import build_gates, mark_called_tasks
from coterie_protocols.workflow.authority.withheld_jobs import reserve_withheld_tasks
from coterie_protocols.workflow.model import PlannedJob
from coterie_protocols.workflow.planning.call_tasks import add_locks, format_opening_name, qualify_tasks
from coterie_protocols.workflow.planning.calls import get_declared_outputs
from coterie_protocols.workflow.planning.task_specs import (
    GATE_SUFFIX,
    build_group,
    build_job_tasks,
    build_matrix_tasks,
    format_placeholder_id,
)
from coterie_protocols.workflow.secrets.secret_validation import TOKEN_NAME

Expansion = tuple[TaskSpec, ...]


class JobTask:
    """A task and the workflow that contains its job. `evaluator` evaluates expressions and runs nothing.

    The constructor and the methods raise UserError if the plan lacks the job or a call cannot be evaluated.
    """

    def __init__(self, task: StartTask, top: WorkflowInstance, evaluator: JobEvaluator) -> None:
        self._task = task
        self._evaluator = evaluator
        self.workflow = top
        callers, self._id, job = task.callers, task.task, task.job
        if task.role == "open" and callers:
            callers, self._id, job = callers[:-1], callers[-1].id, callers[-1].job
        for caller in callers:
            self._select_job(caller.job)
            self.workflow = self._open_call(self._find_combination(caller.id))
        self._select_job(job)
        self.workflow.cancelled = task.cancellation

    def is_own(self, job: PlannedJob) -> bool:
        """Return whether the task executes this matrix combination."""
        return self._qualify(job.id) == self._id

    def find_own(self) -> PlannedJob | None:
        """Return the matrix combination that the task executes."""
        return self._find_job(self._id)

    def evaluate(self) -> JobOutcome | Expansion | None:
        """Return the outcome or the replacements of a task without steps, or None if the task has to run its job."""
        if self._task.role == "open":
            return self._expand_call()
        if self._task.role == "close":
            return self._close_call()
        jobs = self._select_represented_jobs()
        return self._expand_matrix(jobs) if jobs else None

    def decide(self) -> JobOutcome | None:
        """Evaluate the job's `if`. Return None if the job should run, otherwise its outcome."""
        return self._evaluator.decide(self.workflow, self.workflow.planned[self._key][0])

    def _qualify(self, name: str) -> str:
        return qualify_name(self.workflow.prefix, name)

    def _select_job(self, job: str) -> None:
        key = next((key for key in self.workflow.planned if self._qualify(key) == job), None)
        if key is None:
            raise UserError(f"the plan has no job {job!r}")
        self._key = key
        self._load_results(self.workflow)
        self.workflow.restrict_to_job(key)

    def _load_results(self, workflow: WorkflowInstance) -> None:
        """Record the results of the task's dependencies. All other jobs count as skipped."""
        task = self._task
        for key, jobs in workflow.planned.items():
            name = qualify_name(workflow.prefix, key)
            result = task.needs.get(name) or NeedResult(
                task.ancestors.get(name, "skipped"), {}, omission=task.omissions.get(name, "")
            )
            if len(result.outputs) > 1:  # the clock sorts outputs by name, but expressions see the declared order
                names = dict.fromkeys((*get_declared_outputs(workflow.submission, jobs[0]), *result.outputs))
                ordered = {output: result.outputs[output] for output in names if output in result.outputs}
                result = replace(result, outputs=ordered)
            workflow.results[key] = result

    def _list_combinations(self) -> Sequence[PlannedJob]:
        jobs = self.workflow.planned[self._key]
        return self._evaluator.expand(self.workflow, self._key) if jobs[0].deferred else jobs

    def _find_job(self, task: str) -> PlannedJob | None:
        return next((job for job in self._list_combinations() if self._qualify(job.id) == task), None)

    def _find_combination(self, task: str) -> PlannedJob:
        job = self._find_job(task)
        if job is None or job.call is None:
            raise UserError(f"the plan has no call {task!r}")
        return job

    def _open_call(self, job: PlannedJob) -> WorkflowInstance:
        return self._evaluator.open_call(self.workflow, job, self._qualify(job.id))

    def _select_represented_jobs(self) -> Sequence[PlannedJob]:
        """Return the jobs that a placeholder task represents: the whole matrix, or the job awaiting approval."""
        jobs = self.workflow.planned[self._key]
        if self._id == self._qualify(jobs[0].id if jobs[0].deferred else format_placeholder_id(self._key)):
            return jobs
        if jobs[0].deferred or self._id.endswith(GATE_SUFFIX):
            return [job for job in self._list_combinations() if self._id == self._qualify(job.id + GATE_SUFFIX)]
        return [job for job in jobs if self._id == self._qualify(format_placeholder_id(job.id))]

    def _expand_matrix(self, jobs: Sequence[PlannedJob]) -> JobOutcome | Expansion:
        workflow = self.workflow
        if outcome := self._evaluator.decide(workflow, jobs[0]):
            return outcome
        combinations = self._list_combinations() if jobs[0].deferred else jobs
        submission = workflow.submission
        expanded = replace(submission, plan=replace(submission.plan, jobs=tuple(combinations)))
        gates = build_gates(expanded, submission.approvers, split_calls=True) if self._task.role == "nested" else {}
        named = _mask_names(workflow, combinations)
        tasks = build_matrix_tasks(named, submission.options, gates)
        if jobs[0].call is not None:  # any other job has just been judged
            tasks = reserve_withheld_tasks(tasks, submission)
        return _qualify_in(workflow, tasks)

    def _expand_call(self) -> JobOutcome | Expansion:
        job = self._find_combination(self._id)
        if outcome := self._evaluator.decide(self.workflow, job) or self._evaluator.find_exclusion(self.workflow, job):
            return outcome
        called = self._open_call(job)
        submission = called.submission
        groups = {group.name: group for key in (submission.plan, job) if (group := build_group(key.concurrency))}
        for name in reversed(groups):
            if outcome := self.workflow.find_own_deadlock(name):
                return outcome
        gates = build_gates(submission, submission.approvers, split_calls=True)
        named = _mask_names(called, submission.plan.jobs)
        tasks = mark_called_tasks(build_job_tasks(named, gates, submission.options), submission)
        tasks = reserve_withheld_tasks(tasks, submission, is_incomplete=self.workflow.is_incomplete(job))
        return qualify_tasks(called.prefix, add_locks(_drop_held_groups(called, tasks), [*groups.values()][::-1]))

    def _close_call(self) -> JobOutcome:
        job = self._find_combination(self._id)
        opening = self._task.needs.get(self._qualify(format_opening_name(job.id)))
        if opening is None:
            called = self._open_call(job)
            self._load_results(called)
            return close_call(called, self._evaluator.evaluate_outputs, self._task.called_outcomes)
        outcome = self._expand_call()  # the call never started; evaluate it again to report why
        if isinstance(outcome, JobOutcome) and outcome.status == opening.result:
            return outcome
        return JobOutcome("failure" if opening.result == "success" else opening.result, "the call did not start")


def _mask_names(workflow: WorkflowInstance, jobs: Sequence[PlannedJob]) -> list[PlannedJob]:
    """Keep secrets out of the clock. The inputs of a call can contain `github.token`.

    Raise UserError if the token is in a value that scheduling depends on, and that therefore cannot be masked.
    """
    if workflow.parent is None:
        return list(jobs)
    root = workflow
    while root.parent is not None:
        root, _ = root.parent
    secrets, _, masker = root.values.get_defaults()
    token = Masker((secrets.get(TOKEN_NAME, ""),))
    for job in jobs:
        groups = (key.concurrency.group for key in (workflow.submission.plan, job) if key.concurrency)
        if any(map(token.reveals_secret, (job.id, job.environment or "", *job.labels, *groups))):
            raise UserError(
                f"the matrix, labels, concurrency group or environment of job {job.job!r} would reveal a secret: "
                "pass `github.token` in `secrets` instead of `with`"
            )
    return [replace(job, name=masker.mask(job.name)) if masker.reveals_secret(job.name) else job for job in jobs]


def _qualify_in(workflow: WorkflowInstance, tasks: Expansion) -> Expansion:
    return qualify_tasks(workflow.prefix, _drop_held_groups(workflow, tasks))


def _drop_held_groups(workflow: WorkflowInstance, tasks: Expansion) -> Expansion:
    """Let a task start that would wait forever for its own callers, so that it can report the deadlock."""
    held = workflow.list_held_groups() if workflow.parent is not None else ()
    return tuple(replace(task, group=None) if task.group and task.group.name in held else task for task in tasks)
