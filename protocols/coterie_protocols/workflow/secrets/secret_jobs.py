"""Finds the jobs that a temporary member runs only with the privilege `secrets`."""

from collections.abc import Collection, Iterable

from coterie_protocols.errors import BadMessage
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.secrets.sealed_secrets import parse_names_untrusted
from coterie_protocols.workflow.secrets.secret_usage import ALL, find_secrets_by_job
from coterie_protocols.workflow.secrets.secret_validation import list_token_names


def list_secret_jobs(submission: Submission) -> set[str]:
    """Return the keys of those jobs. A run's own secrets are sealed together, so they affect all of its jobs."""
    try:
        scopes = parse_names_untrusted(submission.secrets) if submission.secrets else None
    except BadMessage:  # each job reports that
        scopes = None
    if has_environment_secrets(scopes or ()):
        return {job.job for job in submission.plan.jobs}
    return find_reading_jobs(submission, {name for names in submission.shared_secrets.values() for name in names})


def has_environment_secrets(scopes: Iterable[str]) -> bool:
    return any(scope != "" for scope in scopes)


def find_reading_jobs(submission: Submission, names: Collection[str]) -> set[str]:
    """Return the keys of the top-level jobs that can read any of these secrets."""
    if not names:
        return set()
    used = find_secrets_by_job(submission.files.get(submission.plan.file, ""))
    replaces_token = not set(names).isdisjoint(list_token_names(submission.git.host_type))
    jobs = set[str]()
    for job in submission.plan.jobs:
        inherits = job.call is not None and job.call.secrets is None
        if replaces_token or inherits or not used.get(job.job, {ALL}).isdisjoint((*names, ALL)):
            jobs.add(job.job)
    return jobs
