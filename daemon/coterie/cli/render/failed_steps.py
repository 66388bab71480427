"""Repeat the last lines of failed steps at the end of a run, where they are easier to find than in mixed output."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from coterie.cli.render.log_blocks import split_lines
from coterie.cli.render.log_text import format_log_line
from coterie.cli.render.maps import find_merged_jobs
from coterie.cli.render.output import colorize, print_text
from coterie.cli.render.terminal_text import flatten_line
from coterie.formats.failure_summary import explain_exit_code, explain_step_failure
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.formats.documents import JobDocument, JobStepsDocument, RunDocument, StepDocument

FAILURE_LINES: Final = 20
FAILURES_MAX: Final = 8
LOG_TAIL_BYTES: Final = 256 * 1024
"""How much of the end of a log is searched for the failed step."""


@dataclass(frozen=True, slots=True)
class FailedStep:
    """A step that failed, and its last lines."""

    title: str
    lines: tuple[str, ...]


def explain_failures(run: "RunDocument", jobs: "Sequence[JobStepsDocument]") -> "RunDocument":
    """Return the run with the output that explains each failure instead of the exit code, for display."""
    steps = {job["id"]: job["steps"] for job in jobs}
    return {**run, "jobs": [{**job, "reason": _explain_job(job, steps.get(job["id"], ()))} for job in run["jobs"]]}


def _explain_job(job: "JobDocument", steps: "Sequence[StepDocument]") -> str:
    step = next((step for step in steps if step["conclusion"] == "failure"), None)
    if step is None or not step["reason"]:
        return job["reason"]
    if job["status"] != "failure":
        return explain_exit_code(job["reason"], step["cause"])
    return explain_step_failure(step["name"], step["reason"], step["cause"])


def print_failures(failed: Mapping[str, FailedStep], names: Mapping[str, str] | None = None) -> None:
    """Print the last lines of each job's failed step. `names` has the jobs' display names by ID."""
    for job, failure in list(failed.items())[:FAILURES_MAX]:
        name = flatten_line((names or {}).get(job, job))
        print_text(f"\n{colorize('✗', 'red')} {colorize(f'{name}: {failure.title}', 'bold')}")
        for line in failure.lines:
            print_text(line)


def fetch_failed_steps(
    client: "Client", run: "RunDocument", jobs: "Sequence[JobStepsDocument]"
) -> dict[str, FailedStep]:
    """Return the failed step of each job of a run, given the step records in `jobs`.

    Jobs whose log is unavailable are skipped.
    """
    from coterie.cluster.diagnosis.failures import diagnose_failure, extract_step_output, find_failed_jobs
    from coterie.cluster.view_parsers import parse_run, parse_steps  # slow to import, and needed only after a failure

    view, records = parse_run(run), parse_steps(jobs)
    if "folder" in run:  # unlike a run that a coterie places as a whole, a local run has one log for each job
        view = replace(view, placement="job")
    merged = find_merged_jobs(run)
    failed = {job.id: job for job in find_failed_jobs(view) if job.id not in merged}
    failed_steps: dict[str, FailedStep] = {}
    for job in (failed[record.id] for record in records if record.id in failed):
        failure = diagnose_failure(job, records)
        if failure.step is None:
            continue
        with suppress(UserError, FileNotFoundError):
            offset = 0 if failure.step.line_ranges else -LOG_TAIL_BYTES  # lines are numbered from the start
            log = split_lines(client.log(view.run, job.id, None, False, offset))
            output = map(format_log_line, extract_step_output(view, failure, log))
            if lines := [f"  {text}" for text in output if text is not None]:
                failed_steps[job.id] = FailedStep(failure.step_name, tuple(lines[-FAILURE_LINES:]))
        if len(failed_steps) == FAILURES_MAX:
            break
    return failed_steps
