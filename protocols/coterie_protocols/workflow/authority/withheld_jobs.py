"""A job that names a secret must not start after a job that had no machine.

The machine that claims such a job decides this, and records it as the job's result. Release 0.7.0 would start it.
"""

from collections.abc import Sequence
from dataclasses import replace

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.names import FORMATS_LABEL
from coterie_protocols.scheduling.authority.approval import get_gate
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.run_options import lacks_platform
from coterie_protocols.workflow.planning.task_specs import WHOLE_RUN
from coterie_protocols.workflow.secrets.jobs_with_secrets import list_jobs_with_secrets
from coterie_protocols.workflow.secrets.secret_usage import find_secret_usage
from coterie_protocols.workflow.secrets.secret_validation import list_token_names


def reserve_withheld_tasks(
    tasks: Sequence[TaskSpec], submission: Submission, *, is_incomplete: bool = False
) -> tuple[TaskSpec, ...]:
    """Keep release 0.7.0 from the tasks of a workflow that may have to be withheld for their secrets.

    `is_incomplete` means that the workflow's caller depends on a job that was left out.
    """
    if not submission.options.skips_other_platforms:
        return tuple(tasks)
    jobs = _list_jobs_at_risk(submission, is_incomplete)
    needed = {need for task in tasks if task.job in jobs for need in task.needs}

    def reserve(task: TaskSpec) -> TaskSpec:
        opens_call_at_risk = task.role == "open" and task.id in needed
        is_at_risk = task.job in jobs or opens_call_at_risk or (task.id == WHOLE_RUN and bool(jobs))
        if not is_at_risk or task.omitted or get_gate(task) or FORMATS_LABEL in task.labels:
            return task
        return replace(task, labels=(*task.labels, FORMATS_LABEL))

    return tuple(map(reserve, tasks))


def _list_jobs_at_risk(submission: Submission, is_incomplete: bool) -> set[str]:
    """Return the jobs that may be withheld, and the calls whose expansion may have to reserve such a job."""
    calls = {job.job for job in submission.plan.jobs if job.call is not None}
    uncertain = calls.copy()  # they may be left out, or depend on one that may
    dependents: set[str] = set()
    for job in submission.plan.jobs:  # each job comes after its dependencies
        if is_incomplete or not uncertain.isdisjoint(job.needs_jobs):
            dependents.add(job.job)
        if job.job in dependents or job.deferred or lacks_platform(job, submission.options):
            uncertain.add(job.job)
    at_risk = dependents - calls
    if at_risk:
        at_risk &= list_jobs_with_secrets(submission)
    called = (text for name, text in submission.files.items() if name != submission.plan.file)
    if calls and find_secret_usage(called).secrets - list_token_names(submission.git.host_type):
        at_risk |= calls
    return at_risk
