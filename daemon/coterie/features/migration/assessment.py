"""Determines whether a repository's workflows can move to the coterie, and which checks they report."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from coterie.cluster.workflow_modes import get_file_name
from coterie.features.migration.obstacles import find_job_obstacles, find_trigger_obstacles
from coterie.forge.branch_rules import RequiredCheck
from coterie.forge.check_names import format_check_name, read_workflow_name
from coterie.forge.events.events import RepositoryEvent
from coterie.forge.reporting.commit_runs import REPORTED_EVENTS
from coterie.forge.repositories.commit_files import list_workflow_files
from coterie.forge.repositories.commit_workflows import TRANSIENT_ERRORS, CommitWorkflows
from coterie.forge.repositories.pushing_steps import appears_to_push
from coterie_protocols.dialects import get_moved_dialect
from coterie_protocols.errors import UserError
from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.workflow.authority.token_permissions import get_default_permissions, resolve_permissions
from coterie_protocols.workflow.blobs.registration import TEXT_CHARS_MAX
from coterie_protocols.workflow.events.trigger_filters import matches_workflow
from coterie_protocols.workflow.model import PlannedJob, Submission, Trigger
from coterie_protocols.workflow.planning.deferred_jobs import evaluate_call_arguments, plan_call
from coterie_protocols.workflow.planning.job_names import format_job_name
from coterie_protocols.workflow.planning.plan import plan_workflow, read_workflow
from coterie_protocols.workflow.planning.static_contexts import build_static_contexts, build_static_github_context
from coterie_protocols.workflow.secrets.secret_usage import (
    SecretUsage,
    find_environments_by_secret,
    find_secret_usage,
)
from coterie_protocols.workflow.secrets.secret_validation import list_token_names

_UNPLANNED_REMEDY: Final = (
    "correct the file; if it calls a private repository's workflow, only private repositories can, and only once that "
    "one is shared (docs/guides/shared-workflows.md)"
)
_EXPRESSION: Final = re.compile(r"\$\{\{.*?\}\}", re.DOTALL)
_UNKNOWN: Final = "\1"
"""Stands for the part of a job's name that depends on the results of other jobs."""


@dataclass(slots=True)
class Assessment:
    """One workflow. `jobs` has the display names of its jobs, and `open_jobs` the start of those not yet known."""

    file: str
    path: str
    name: str
    title: str
    """The name as in its checks."""
    triggers: Sequence[Trigger] = ()
    obstacles: dict[str, str] = field(default_factory=dict[str, str])
    """Each reason why it has to stay on the forge, and the change that removes that reason."""
    planned_jobs: list[tuple[Submission, PlannedJob]] = field(default_factory=list[tuple[Submission, PlannedJob]])
    job_keys: Sequence[str] = ()
    jobs: list[str] = field(default_factory=list[str])
    open_jobs: list[str] = field(default_factory=list[str])
    required_names: set[str] = field(default_factory=set[str])
    """The names of its checks that a branch rule requires."""
    usage: SecretUsage = field(default_factory=SecretUsage)
    environments_by_secret: Mapping[str, set[str]] = field(default_factory=dict[str, set[str]])
    pushes: bool = False
    """Whether a step appears to push commits."""
    has_own_secrets: bool = False
    pushes_without_permission: bool = False

    @property
    def is_readable(self) -> bool:
        """False if it could not be planned, so that its checks are unknown."""
        return bool(self.job_keys)

    def list_check_names(self, host_type: str) -> set[str]:
        """Return the names of the checks of the jobs that are known."""
        events = {trigger.event for trigger in self.triggers}.intersection(REPORTED_EVENTS)
        return {format_check_name(host_type, self.title, event, job) for event in events for job in self.jobs}

    def provides(self, check: RequiredCheck, host_type: str) -> bool:
        """Return whether the workflow reports a job under a required name once it has moved."""
        if check.source == "other":  # another service's check must not be unbound because a job has its name
            return False
        for event in (trigger.event for trigger in self.triggers):
            if any(check.matches(format_check_name(host_type, self.title, event, job)) for job in self.jobs):
                return True
            for job in self.open_jobs:
                pattern = re.escape(format_check_name(host_type, self.title, event, f"{job}\0"))
                if re.fullmatch(pattern.replace("\0", "(?: [(/].*)?").replace(_UNKNOWN, ".*"), check.name):
                    return True
        return False

    def owns(self, check: RequiredCheck, host_type: str) -> bool:
        """Return whether a required name belongs to this workflow, even if the coterie would not report it."""
        if not get_moved_dialect(host_type).qualifies_check_names:
            return check.source != "other" and check.name in self.jobs
        return check.name.startswith(f"{self.title} / ".lstrip())

    def follows(self, other: "Assessment") -> bool:
        triggers = (item for item in self.triggers if item.event == "workflow_run")
        return any(item.workflows is None or matches_workflow(item.workflows, other.name) for item in triggers)

    def may_loop_with(self, other: "Assessment") -> bool:
        """Return whether the two could start each other for ever if only this one ran on the coterie.

        The forge takes a push by a job here for a person's, and the other workflow may push with a token of its own.
        """
        is_cycle = all(item.pushes and "push" in {trigger.event for trigger in item.triggers} for item in (self, other))
        return is_cycle and other is not self and other.has_own_secrets


async def assess_workflows(workflows: CommitWorkflows, commit: str) -> dict[str, Assessment]:
    """Return the workflows of a commit by file name, except those that are only called. May raise UserError."""
    files = await list_workflow_files(workflows.git, commit, workflows.subscription.workflow_dirs)
    assessments = [await _assess(workflows, commit, path) for path, _, _ in files]
    return {
        item.file: item for item in assessments if {trigger.event for trigger in item.triggers} != {"workflow_call"}
    }


def describe_link(first: Assessment, second: Assessment) -> str:
    """Return why two workflows must run on the same side, as words that precede the second's file, or ""."""
    if first.may_loop_with(second) or second.may_loop_with(first):
        return "its pushes could start a loop with"
    if first.follows(second) or second.follows(first):
        return "`workflow_run` links it to"
    # If the two sides report one name, the forge shows the later result instead of the worse one.
    shared = first.required_names & second.required_names
    return f"it shares the required check {min(shared)!r} with" if shared else ""


async def _assess(workflows: CommitWorkflows, commit: str, path: str) -> Assessment:
    files, subscription = await workflows.read_files(commit), workflows.subscription
    title, submitter = read_workflow_name(files.get(path, "")), workflows.starter.registry.submitter
    assessment = Assessment(get_file_name(path), path, title.strip() or get_file_name(path), title)
    if path not in files:
        assessment.obstacles[f"it is longer than {TEXT_CHARS_MAX} characters"] = "split it into smaller workflows"
        return assessment
    event = RepositoryEvent("push", "", subscription.default_ref, commit, "", {})
    try:
        request = workflows.build_request(path, files, event)
        request = await submitter.resolve_called_workflows(request, subscription.find_shared)
        variables = submitter.collect_variables(request, workflows.build_provenance(event))
        github = build_static_github_context(event.name, request.payload, request.git)
        del github["event_name"]
        plan = plan_workflow(
            path, files[path], event=None, github=github, files=request.files, variables=variables, require_inputs=False
        )
    except TRANSIENT_ERRORS:
        raise
    except UserError as error:
        reason = f"it cannot be planned: {error.message.partition(chr(10))[0]}"
        assessment.obstacles[reason] = error.hint or _UNPLANNED_REMEDY
        return assessment
    submission = Submission(
        plan, plan.events[0], request.payload, {}, request.git, {**request.files, path: files[path]}
    )
    assessment.triggers, assessment.usage = plan.triggers, find_secret_usage(submission.files.values())
    assessment.job_keys = [job.job for job in plan.jobs]
    assessment.environments_by_secret = find_environments_by_secret(files[path])
    assessment.obstacles.update(find_trigger_obstacles(plan.triggers, subscription))
    repository = workflows.repository
    assessment.has_own_secrets = bool(assessment.usage.secrets - list_token_names(repository.host_type))
    pushes_by_job: dict[tuple[str, str], bool] = {}  # the jobs of a matrix have the same steps
    for name, called, job in _iter_jobs(submission, "", repository.host_type):
        if (key := (called.plan.file, job.job)) not in pushes_by_job:
            pushes_by_job[key] = await appears_to_push(job.steps, workflows.git, commit)
        if pushes_by_job[key]:
            default = get_default_permissions(repository.default_permissions)
            permissions = resolve_permissions(called, job.job, default=default)
            assessment.pushes = True
            assessment.pushes_without_permission |= permissions.get("contents") != "write"
        (assessment.open_jobs if job.deferred or job.call else assessment.jobs).append(name)
        assessment.planned_jobs.append((called, job))
        assessment.obstacles.update(find_job_obstacles(called, job, workflows.starter.node, repository))
    return assessment


def _iter_jobs(submission: Submission, prefix: str, host_type: str) -> Iterator[tuple[str, Submission, PlannedJob]]:
    """Yield each job with its full display name and its workflow, including the called jobs that are known."""
    for job in submission.plan.jobs:
        name = prefix + (_read_open_name(submission, job) if job.deferred else format_job_name(job, host_type))
        yield name, submission, job
        if job.call is None:
            continue
        contexts = {**build_static_contexts(submission), "matrix": dict(job.matrix), "strategy": {}, "needs": {}}
        try:
            called = plan_call(submission, job, evaluate_call_arguments(job.call, contexts))
        except UserError:  # its arguments depend on the results of other jobs
            continue
        yield from _iter_jobs(called, name + CALL_SEPARATOR, host_type)


def _read_open_name(submission: Submission, job: PlannedJob) -> str:
    workflow, _, _ = read_workflow(submission.plan.file, submission.files[submission.plan.file])
    return _EXPRESSION.sub(_UNKNOWN, next(item.name or item.key for item in workflow.jobs if item.key == job.job))
