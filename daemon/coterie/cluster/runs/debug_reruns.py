"""Turns a rerun into a debug run, which has only the rights of a run that its requester submits by hand."""

from dataclasses import replace

from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.runs.submission import Submitter
from coterie_protocols.clock.ops import Submit
from coterie_protocols.workflow.authority.environments import list_protected_environments, restrict_environments
from coterie_protocols.workflow.authority.job_authority import derive_authority, format_debug_denial
from coterie_protocols.workflow.authority.repository_scope import scope_group, scope_tasks
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.task_specs import build_group, build_task_specs, get_repository_name


def restrict_to_requester(
    submission: Submission, original: Submit, request: RerunRequest, submitter: Submitter, *, is_foreign: bool
) -> Submission:
    """Replace the run's secrets with those that this machine would submit, and deny the protected environments.

    `submission` must already be marked as a debug run. The rules of the `original` run's submitter still apply.
    If the run `is_foreign`, another member chose its files, so it gets none of this machine's local secrets.
    """
    git, file = submission.git, submission.plan.file
    provenance = git.provenance
    directories = (provenance.url,) if provenance and provenance.host_type == "directory" else ()
    values = submitter.collect_values(
        SubmitRequest(
            file=file,
            text=submission.files.get(file, ""),
            event=submission.event,
            payload=submission.payload,
            git=git,
            secrets=request.secrets,
            files=submission.files,
            repositories=(get_repository_name(git), *directories),
        ),
        with_local_secrets=not is_foreign,
    )
    protected = list_protected_environments(original, submission)
    restricted = {*submission.environments, *git.restricted_environments, *protected}
    denied = {**{name: format_debug_denial(name) for name in sorted(restricted)}, **values.denied}
    authority = derive_authority(submission.event, submission.payload, git, values.rules, withheld=denied)
    submission = replace(submission, secrets=values.secrets, shared_secrets=values.shared_secrets)
    return restrict_environments(submission, authority)


def replan_for_debugging(original: Submit, submission: Submission) -> Submit:
    """Return the op without approval gates, protected tasks or retries, in the concurrency groups of trial runs."""
    tasks = build_task_specs(submission.plan, original.placement, options=submission.options)
    group = scope_group(build_group(submission.plan.concurrency), submission)
    return replace(original, tasks=scope_tasks(tasks, submission), group=group, retries=0)
