"""Finds the jobs of a workflow that name a secret."""

from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.secrets.secret_usage import find_secrets_by_job
from coterie_protocols.workflow.secrets.secret_validation import list_token_names


def list_jobs_with_secrets(submission: Submission) -> set[str]:
    """Return the keys of the jobs that name a secret other than their token, or whose workflow's `env` does."""
    tokens = list_token_names(submission.git.host_type)
    by_job = find_secrets_by_job(submission.files.get(submission.plan.file, ""))
    return {job for job, secrets in by_job.items() if secrets - tokens}
