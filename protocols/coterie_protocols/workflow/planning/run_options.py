"""Apply the options of a run, which select its jobs and adjust their environment, in local and cluster runs alike."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from coterie_protocols.errors import UserError, suggest_names
from coterie_protocols.results import expand_with_dependents
from coterie_protocols.workflow.expressions.values import fold_case, to_text
from coterie_protocols.workflow.model import PlannedJob, RunOptions, Submission

_OTHER_PLATFORM: Final = re.compile(
    r"(?:^|[-_=/ ])(?:windows|macos|darwin|osx)(?:$|[-_=/ \d])|^(?:win|mac)(?:$|[-_\d])"
)
"""Matches the labels of GitHub's runners, of self-hosted runners, and of runner providers (`depot-macos-14`)."""


class NotInWorkflow(UserError):
    """The workflow does not match the user's selection. Another workflow file may still match."""


class NotTriggered(NotInWorkflow):
    """The event does not trigger the workflow."""

    code = "not-triggered"


def is_other_platform(label: str) -> bool:
    """Return whether a lowercase label names Windows or macOS."""
    return _OTHER_PLATFORM.search(label) is not None


def lacks_platform(job: PlannedJob, options: RunOptions) -> bool:
    """Return whether the run skips the job, because it needs Windows or macOS and no machine has that label."""
    return options.skips_other_platforms and any(
        is_other_platform(label) and label not in options.offered_labels for label in job.labels
    )


def matches_matrix(job: PlannedJob, options: RunOptions) -> bool:
    """Return whether the job has a requested value for each requested key in its matrix."""
    values = {key.lower(): to_text(value) for key, value in job.matrix.items()} if options.matrix else {}
    return all(values[key.lower()] in allowed for key, allowed in options.matrix.items() if key.lower() in values)


def will_run(job: PlannedJob, options: RunOptions) -> bool:
    """Return whether the options leave the job in the run. Its `if` may still skip it."""
    return matches_matrix(job, options) and not lacks_platform(job, options)


def add_environment(job: PlannedJob, options: RunOptions) -> PlannedJob:
    """Return the job with the run's environment variables, whose values are not evaluated."""
    escaped = {name: value.replace("${{", "${{ '${{' }}") for name, value in options.env.items()}
    return replace(job, env={**job.env, **escaped}) if escaped else job


def select_jobs(submission: Submission, names: Sequence[str]) -> Submission:
    """Restrict the submission to the named jobs, if any, and their dependencies. Raise UserError for an unknown job."""
    if not names:
        return submission
    plan = submission.plan
    keys = {fold_case(job.job): job.job for job in plan.jobs}
    for name in names:
        if fold_case(name) not in keys:
            raise UserError(f"{plan.file} has no job {name!r}", suggest_names(name, tuple(keys.values())))
    needs = {job.job: job.needs_jobs for job in plan.jobs}
    selected = expand_with_dependents((keys[fold_case(name)] for name in names), needs.__getitem__)
    return replace(submission, plan=replace(plan, jobs=tuple(job for job in plan.jobs if job.job in selected)))


def check_matrix(requested: Mapping[str, tuple[str, ...]], jobs: Sequence[PlannedJob]) -> None:
    """Raise NotInWorkflow if --matrix matches no combination.

    The check is skipped if any matrix is known only at run time, as are those of called workflows.
    """
    if any(job.deferred or job.call is not None for job in jobs):
        return
    for key, values in requested.items():
        available = {
            to_text(value) for job in jobs for name, value in job.matrix.items() if fold_case(name) == fold_case(key)
        }
        if not available:
            keys = ", ".join({name: None for job in jobs for name in job.matrix}) or "none"
            raise NotInWorkflow(f"no matrix has the key {key!r}", f"the keys are: {keys}")
        if available.isdisjoint(values):
            raise NotInWorkflow(
                f"no matrix has {key}: {' or '.join(values)}", f"its values are {', '.join(sorted(available))}"
            )
