"""`--log-failed`: the output of only the steps that failed."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from coterie.cli.render.log_blocks import LogPrinter, split_lines
from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client, RequestRejected
from coterie.cluster.diagnosis.failures import is_timeout
from coterie.formats.documents import JobDocument, RunDocument, StepDocument
from coterie.formats.log_lines import GROUP, TIMESTAMP_CHARS

BLOCK_LINES: Final = 1_000


def list_failed_jobs(run: RunDocument) -> list[JobDocument]:
    """Return the jobs that failed or timed out."""
    return [job for job in run["jobs"] if job["status"] == "failure" or is_timeout(job["status"], job["reason"])]


def print_failed_steps(client: Client, run: RunDocument, selected: Collection[str], show: LogPrinter) -> int:
    """Print the failed steps of the `selected` jobs. Return a nonzero exit code if a log is unavailable."""
    jobs = [job for job in list_failed_jobs(run) if job["id"] in selected]
    if not jobs:
        print_message("no step has failed" if run["ended_at"] else "no job has failed so far")
        return 0
    records = {record["id"]: record["steps"] for record in client.run_steps(run["run"])["jobs"]}
    exit_code, is_local = 0, "folder" in run
    for job in jobs:
        steps = records.get(job["id"], [])
        conclusions = ("failure", job["status"])
        failed = [step for step in steps if step["conclusion"] in conclusions]
        if not failed and job["reason"]:
            print_message(f"{job['id']}: {job['reason']}")
        if not job["log"] and not (is_local and job["started_at"]):
            continue
        try:
            lines = split_lines(client.log(run["run"], job["id"], None, False))
            if run["placement"] == "run" and not is_local:
                lines = _select_job_lines(lines, f"{job['id']} | ")
            if failed:
                lines = (_select_by_heading if is_local else select_step_lines)(lines, steps, failed)
            while block := list(islice(lines, BLOCK_LINES)):
                show(job["id"], "\n".join(block))
        except RequestRejected as error:
            print_message(f"{job['id']}: {error.message}")
            exit_code = error.exit_code
    return exit_code


def _select_job_lines(log: Iterable[str], prefix: str) -> Iterator[str]:
    """Yield one job's lines from a log that all jobs share, without their prefix."""
    for line in log:
        if line.startswith(prefix, TIMESTAMP_CHARS):
            yield line[:TIMESTAMP_CHARS] + line[TIMESTAMP_CHARS + len(prefix) :]


def select_step_lines(
    log: Iterable[str], steps: Sequence[StepDocument], selected: Sequence[StepDocument]
) -> Iterator[str]:
    """Yield the lines of the `selected` steps.

    A step can start in the millisecond in which another ends, so headings decide who wrote the lines of that instant.
    """
    current: StepDocument | None = None
    for line in log:
        time = line[: TIMESTAMP_CHARS - 1]
        if line.startswith(GROUP, TIMESTAMP_CHARS):
            heading = line[TIMESTAMP_CHARS + len(GROUP) :]
            current = next((step for step in steps if step["name"] == heading and _covers(step, time)), current)
        for step in selected:
            if _covers(step, time) and (step is current or current is None or not _covers(current, time)):
                yield line
                break


def _select_by_heading(
    log: Iterable[str], steps: Sequence[StepDocument], selected: Sequence[StepDocument]
) -> Iterator[str]:
    """Yield the lines of the `selected` steps of a local run, whose step times are only estimates."""
    pending, is_selected = [step for step in steps if step["outcome"] != "skipped"], False
    for line in log:
        if line.startswith(GROUP, TIMESTAMP_CHARS):
            names = [step["name"] for step in pending]
            if (heading := line[TIMESTAMP_CHARS + len(GROUP) :]) in names:
                current, *pending = pending[names.index(heading) :]
                is_selected = current in selected
        if is_selected:
            yield line


def _covers(step: StepDocument, time: str) -> bool:
    return step["started_at"] <= time <= step["ended_at"]
