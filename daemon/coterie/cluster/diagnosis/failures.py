"""Determines why a job failed: the failed step, its error, the source location and the step's output."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING

from coterie.formats.failure_summary import explain_exit_code, explain_failed_tests, select_error
from coterie.formats.generated_steps import MARKER_LINES
from coterie.formats.log_lines import select_job_lines, select_step_lines, strip_header
from coterie_protocols.results import classify, is_failed_job, select_culprits

if TYPE_CHECKING:
    from coterie.cluster.views import JobStepsView, JobTestsView, JobView, RunView, StepView
    from coterie.formats.documents import JobDocument, RunDocument
    from coterie_protocols.scheduling.tasks.step_records import Annotation


@dataclass(frozen=True, slots=True)
class JobFailure:
    """The cause of a job's failure.

    `step` is None if the job failed before its first step or its step records are unavailable. `error` is the
    step's most informative error annotation, if it has one.
    """

    job: "JobView"
    step: "StepView | None" = None
    error: "Annotation | None" = None
    steps: "tuple[StepView, ...]" = ()
    """All steps of the job."""
    tests: "JobTestsView | None" = None
    """Set only if a test failed."""

    @property
    def message(self) -> str:
        """The most specific message available: the error's, else the step's reason, else the job's."""
        if classify(self.job.status, self.job.reason) == "timeout":
            return self.job.reason
        return self.error.message if self.error else (self.step or self.job).reason

    @property
    def cause(self) -> str:
        """The first failed test, or else the message with the output that explains it in place of an exit code."""
        if self.tests and self.job.status == "failure":
            return explain_failed_tests(self.tests.failed, self.tests.failures[0])
        return explain_exit_code(self.message, self.step.cause if self.step else "")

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
    """Return the jobs that failed or timed out, in the run's order."""
    return [job for job in run.jobs if job.has_failed]


def find_decisive_failures(run: "RunView") -> "list[JobView]":
    """Return the failed jobs that explain the run's result: those without `continue-on-error`."""
    return [job for job in find_failed_jobs(run) if not job.is_tolerated]


def find_culprits(run: "RunView") -> "list[JobView]":
    """Like `find_decisive_failures`, followed by the jobs that were cancelled because of a deadlock."""
    return select_culprits((job for job in run.jobs if not job.is_tolerated), attrgetter("status", "reason"))


def list_culprits(run: "RunDocument") -> "list[JobDocument]":
    """Return the jobs that `--log-failed` reports: those that failed, timed out or deadlocked."""
    return select_culprits(run["jobs"], itemgetter("status", "reason"))


def list_failed_jobs(run: "RunDocument") -> "list[JobDocument]":
    """Like `find_failed_jobs`, for a document."""
    return [job for job in run["jobs"] if is_failed_job(job["status"], job["reason"])]


def find_failed_steps(status: str, steps: "Iterable[StepView]") -> "list[StepView]":
    """Return the failed steps of a failed job with `status`. They include the steps that a timeout interrupted."""
    return [step for step in steps if step.conclusion in ("failure", status)]


def diagnose_failure(job: "JobView", records: "Iterable[JobStepsView]") -> JobFailure:
    """Find a job's first failed step in the run's step records, and select that step's error.

    An error that names a file is preferred over one that does not.
    """
    own = [record for record in records if record.id == job.id]
    steps = tuple(step for record in own for step in record.steps)
    tests = next((record.tests for record in own if record.tests and record.tests.failures), None)
    step = next(iter(find_failed_steps(job.status, steps)), None)
    if step is None:
        return JobFailure(job)
    return JobFailure(job, step, select_error(step.annotations, step.reason), steps, tests)


def find_errors(step: "StepView") -> "Sequence[Annotation]":
    """Return the step's error annotations, except those that only repeat its failure reason."""
    return [
        annotation
        for annotation in step.annotations
        if annotation.level == "error" and annotation.message != step.reason
    ]


def extract_step_output(run: "RunView", failure: JobFailure, log: Iterable[str]) -> list[str]:
    """Return the output of the failed step, without its header and timestamps."""
    if failure.step is None:
        return []
    if run.placement == "run":
        log = select_job_lines(log, failure.job.id)
    lines = strip_header(select_step_lines(log, failure.steps, [failure.step]), failure.step)
    return [line for line in lines if line not in MARKER_LINES]
