"""Determines whether a repository's workflows can move to the coterie, and which checks they report."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from coterie.forge.branch_rules import RequiredCheck
from coterie.forge.check_names import format_check_name, read_workflow_name
from coterie.forge.repositories.commit_workflows import TRANSIENT_ERRORS, CommitWorkflows
from coterie.forge.repositories.events import RepositoryEvent
from coterie.forge.repositories.workflow_modes import get_file_name
from coterie_protocols.errors import UserError
from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.replica.replica import Replica
from coterie_protocols.workflow.action_reference import iter_action_names
from coterie_protocols.workflow.deferred_jobs import evaluate_call_arguments, plan_call
from coterie_protocols.workflow.job_names import format_job_name
from coterie_protocols.workflow.model import PlannedJob, Submission, Trigger
from coterie_protocols.workflow.plan import plan_workflow
from coterie_protocols.workflow.secret_usage import SecretUsage, find_environments_by_secret, find_secret_usage
from coterie_protocols.workflow.static_contexts import build_static_contexts, build_static_github_context
from coterie_protocols.workflow.token_permissions import WRITE_ALL, requests_identity, resolve_permissions
from coterie_protocols.workflow.trigger_filters import matches_workflow

_HOSTED_ACTIONS: Final = {
    "actions/deploy-pages": "it deploys to GitHub Pages",
    "github/codeql-action": "it uploads to GitHub's code scanning",
}


@dataclass(slots=True)
class Assessment:
    """One workflow. `jobs` has the display names of its jobs, and `open_jobs` the start of those not yet known."""

    file: str
    name: str
    title: str
    """The name as in its checks."""
    triggers: Sequence[Trigger] = ()
    obstacles: list[str] = field(default_factory=list[str])
    job_keys: Sequence[str] = ()
    jobs: list[str] = field(default_factory=list[str])
    open_jobs: list[str] = field(default_factory=list[str])
    usage: SecretUsage = field(default_factory=SecretUsage)
    environments_by_secret: Mapping[str, set[str]] = field(default_factory=dict[str, set[str]])

    def provides(self, check: RequiredCheck, host_type: str) -> bool:
        """Return whether the workflow reports a job under a required name once it has moved."""
        for event in (trigger.event for trigger in self.triggers):
            if any(check.matches(format_check_name(host_type, self.title, event, job)) for job in self.jobs):
                return True
            patterns = (
                re.escape(format_check_name(host_type, self.title, event, f"{job}\0")) for job in self.open_jobs
            )
            if any(re.fullmatch(pattern.replace("\0", "(?: [(/].*)?"), check.name) for pattern in patterns):
                return True
        return False

    def owns(self, check: RequiredCheck, host_type: str) -> bool:
        """Return whether a required name belongs to this workflow, even if the coterie would not report it."""
        if host_type == "github":
            return check.name in self.jobs
        return check.name.startswith(f"{self.title} / ".lstrip())

    def follows(self, other: "Assessment") -> bool:
        triggers = (item for item in self.triggers if item.event == "workflow_run")
        return any(item.workflows is None or matches_workflow(item.workflows, other.name) for item in triggers)


async def assess_workflows(workflows: CommitWorkflows, commit: str) -> dict[str, Assessment]:
    """Return the workflows of a commit by file name, except those that are only called. May raise UserError."""
    assessments = [await _assess(workflows, commit, path) for path in await workflows.read_files(commit)]
    return {
        item.file: item for item in assessments if {trigger.event for trigger in item.triggers} != {"workflow_call"}
    }


def find_linked(files: Sequence[str], assessments: Mapping[str, Assessment]) -> list[str]:
    """Return `files`, and the workflows that `workflow_run` links to them in either direction."""
    linked = list(files)
    for file in linked:  # it grows
        this = assessments[file]
        others = (item for item in assessments.values() if item.follows(this) or this.follows(item))
        linked += [item.file for item in others if item.file not in linked]
    return linked


async def _assess(workflows: CommitWorkflows, commit: str, path: str) -> Assessment:
    files, subscription = await workflows.read_files(commit), workflows.subscription
    title, submitter = read_workflow_name(files[path]), workflows.starter.registry.submitter
    assessment = Assessment(get_file_name(path), title.strip() or get_file_name(path), title)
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
        assessment.obstacles.append(f"it cannot be planned: {error.message.partition(chr(10))[0]}")
        return assessment
    submission = Submission(
        plan, plan.events[0], request.payload, {}, request.git, {**request.files, path: files[path]}
    )
    assessment.triggers, assessment.usage = plan.triggers, find_secret_usage(submission.files.values())
    assessment.job_keys = [job.job for job in plan.jobs]
    assessment.environments_by_secret = find_environments_by_secret(files[path])
    if unserved := sorted(set[str]().union(*map(subscription.list_unserved, plan.triggers))):
        assessment.obstacles.append(f"these of its triggers are not served: {', '.join(unserved)}")
    for name, called, job in _iter_jobs(submission, "", workflows.repository.host_type):
        (assessment.open_jobs if job.deferred or job.call else assessment.jobs).append(name)
        assessment.obstacles += _list_obstacles(called, job, workflows.starter.peer.replica)
    assessment.obstacles = list(dict.fromkeys(assessment.obstacles))
    return assessment


def _iter_jobs(submission: Submission, prefix: str, host_type: str) -> Iterator[tuple[str, Submission, PlannedJob]]:
    """Yield each job with its full display name and its workflow, including the called jobs that are known."""
    for job in submission.plan.jobs:
        name = prefix + format_job_name(job, host_type)
        yield name, submission, job
        if job.call is None:
            continue
        contexts = {**build_static_contexts(submission), "matrix": dict(job.matrix), "strategy": {}, "needs": {}}
        try:
            called = plan_call(submission, job, evaluate_call_arguments(job.call, contexts))
        except UserError:  # its arguments depend on the results of other jobs
            continue
        yield from _iter_jobs(called, name + CALL_SEPARATOR, host_type)


def _list_obstacles(submission: Submission, job: PlannedJob, replica: Replica) -> Iterator[str]:
    def is_offered(*labels: str) -> bool:
        return any(replica.capacity.offers(peer, labels) for peer in replica.members.find_with_role("work"))

    if job.labels and not is_offered(*job.labels):
        missing = [label for label in job.labels if not is_offered(label)] or job.labels
        yield f"no machine has the {'label' if len(missing) == 1 else 'labels'} {', '.join(missing)}"
    actions = [name.lower() for step in job.steps for name in iter_action_names(step.uses)]
    hosted = [reason for name, reason in _HOSTED_ACTIONS.items() if any(item.startswith(name) for item in actions)]
    yield from hosted
    if not hosted and requests_identity(submission, job.job):
        yield "it needs the forge's OpenID Connect token, as for trusted publishing"
    permissions = resolve_permissions(submission, job.job)
    if permissions.get("packages") == "write" and permissions != WRITE_ALL:
        yield "it publishes packages with the forge's own token"
