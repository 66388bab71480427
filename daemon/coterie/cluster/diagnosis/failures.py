"""Determines why a job failed: the failed step, its error, the source location and the step's output."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coterie.formats.log_lines import extract_step_lines

if TYPE_CHECKING:
    from coterie.cluster.views import JobStepsView, JobView, RunView, StepView
    from coterie_protocols.scheduling.step_records import Annotation

_TIMEOUT_REASON: Final = re.compile(r"the job (?:timed out after|took more than its) \S+ minutes\Z")
"""The end of the reason of a job that exceeded `timeout-minutes`, in all releases."""


@dataclass(frozen=True, slots=True)
class JobFailure:
    """The cause of a job's failure.

    `step` is None if the job failed before its first step or its step records are unavailable. `error` is the
    step's most informative error annotation, if it has one.
    """

    job: "JobView"
    step: "StepView | None" = None
    error: "Annotation | None" = None

    @property
    def message(self) -> str:
        """The most specific message available: the error's, else the step's reason, else the job's."""
        if is_timeout(self.job.status, self.job.reason):
            return self.job.reason
        return self.error.message if self.error else (self.step or self.job).reason

    @property
    def step_name(self) -> str:
        """The name of the failed step, or an empty string."""
        return self.step.name if self.step else ""

    @property
    def file(self) -> str:
        """The source file that the error points to, or an empty string."""
        return self.error.file if self.error else ""

    @property
    def line(self) -> int | None:
        """The source line that the error points to."""
        return self.error.line if self.error else None


def find_failed_jobs(run: "RunView") -> "list[JobView]":
    """Return the failed jobs in the run's order."""
    return [job for job in run.jobs if job.status == "failure"]


def is_timeout(status: str | None, reason: str) -> bool:
    """Return whether a job exceeded its time limit. As on GitHub, the status of such a job is `cancelled`."""
    return status == "cancelled" and _TIMEOUT_REASON.search(reason) is not None


def diagnose_failure(job: "JobView", records: "Iterable[JobStepsView]") -> JobFailure:
    """Find a job's first failed step in the run's step records, and select that step's error.

    An error that names a file is preferred over one that does not.
    """
    steps = (step for record in records if record.id == job.id for step in record.steps)
    conclusions = ("failure", "cancelled") if is_timeout(job.status, job.reason) else ("failure",)
    step = next((step for step in steps if step.conclusion in conclusions), None)
    if step is None:
        return JobFailure(job)
    located = [annotation for annotation in step.annotations if annotation.level == "error" and annotation.file]
    errors = (error for error in (*located, *find_errors(step)) if error.message)
    return JobFailure(job, step, next(errors, None))


def find_errors(step: "StepView") -> "Sequence[Annotation]":
    """Return the step's error annotations, except those that only repeat its failure reason."""
    return [
        annotation
        for annotation in step.annotations
        if annotation.level == "error" and annotation.message != step.reason
    ]


def extract_step_output(run: "RunView", failure: JobFailure, log: Iterable[str]) -> list[str]:
    """Return the lines of the job's log that the failed step printed, without timestamps."""
    if failure.step is None:
        return []
    prefix = f"{failure.job.id} | " if run.placement == "run" else ""  # all jobs of such a run share one log
    return extract_step_lines(log, failure.step.started_at, failure.step.ended_at, prefix)
