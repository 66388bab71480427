"""Shadow runs, which try a workflow while the forge's own Actions still run it. They must have no effects."""

from dataclasses import replace

from coterie_protocols.workflow.authority.environments import find_environments
from coterie_protocols.workflow.authority.job_authority import SHADOW_CONDITION
from coterie_protocols.workflow.authority.token_permissions import resolve_permissions
from coterie_protocols.workflow.model import PlannedJob, Submission
from coterie_protocols.workflow.secrets.secret_usage import find_job_secrets
from coterie_protocols.workflow.secrets.secret_validation import list_token_names


def skip_jobs_with_effects(submission: Submission) -> Submission:
    """Skip the jobs that need a secret, an environment or write access, and their dependents.

    The run's authority denies all three anyway.
    """
    plan = submission.plan

    def has_effects(job: PlannedJob) -> bool:
        return (
            bool(find_job_secrets(plan.file, submission.files, {job.job}) - list_token_names(submission.git.host_type))
            or bool(find_environments(submission, job))
            or "write" in resolve_permissions(submission, job.job).values()
            or job.job in submission.git.pushing_jobs.split()
        )

    skipped: set[str] = set()
    for job in sorted({job.job: job for job in plan.jobs}.values(), key=lambda job: job.stage):
        if skipped.intersection(job.needs_jobs) or has_effects(job):
            skipped.add(job.job)
    jobs = tuple(replace(job, if_=SHADOW_CONDITION) if job.job in skipped else job for job in plan.jobs)
    return replace(submission, plan=replace(plan, jobs=jobs))
