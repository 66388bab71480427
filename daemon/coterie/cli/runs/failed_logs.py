"""`--log-failed`: the output of only the steps that failed."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from itertools import islice
from typing import Final

from coterie.cli.render.log_blocks import LogPrinter, split_lines
from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client, RequestRejected
from coterie.cluster.diagnosis.failures import find_failed_steps, list_culprits
from coterie.cluster.view_parsers import parse_steps
from coterie.cluster.views import StepView
from coterie.formats.documents import JobDocument, RunDocument
from coterie.formats.generated_steps import EXECUTOR_INPUT
from coterie.formats.log_lines import GROUP, TIMESTAMP_CHARS, select_job_lines, select_step_lines
from coterie_protocols.names import CALL_SEPARATOR, name_pilots
from coterie_protocols.results import BACKGROUND_FAILED, classify

BLOCK_LINES: Final = 1_000


def print_failed_steps(client: Client, run: RunDocument, selected: Collection[str], show: LogPrinter) -> int:
    """Print the failed steps of the `selected` jobs. Return a nonzero exit code if a log is unavailable."""
    jobs = [job for job in list_culprits(run) if job["id"] in selected]
    if not jobs:
        print_message("no step has failed" if run["ended_at"] else "no job has failed so far")
        return 0
    records = {record.id: record.steps for record in parse_steps(client.run_steps(run["run"])["jobs"])}
    callers = {job["id"].rpartition(CALL_SEPARATOR)[0] for job in jobs}
    exit_code = 0
    for job in jobs:
        if job["id"] in callers:  # its reason and its log only repeat the reason of the job that it called
            continue
        steps = records.get(job["id"], ())
        failed = find_failed_steps(job["status"], steps)
        # A step that only waited for failed steps has no output.
        failed = [step for step in failed if not step.reason.startswith(BACKGROUND_FAILED)] or failed
        is_explained = not job["reason"] or (bool(failed) and classify(job["status"], job["reason"]) != "timeout")
        try:
            lines = _read_failed_lines(client, run, job, steps, failed)
            while block := list(islice(lines, BLOCK_LINES)):
                show(job["id"], text := "\n".join(block))
                is_explained = is_explained or job["reason"] in text
        except RequestRejected as error:
            print_message(f"{job['id']}: {error.message}")
            exit_code = error.exit_code
        if not is_explained:
            print_message(f"{job['id']}: {job['reason']}")
    return exit_code


def _read_failed_lines(
    client: Client, run: RunDocument, job: JobDocument, steps: Sequence[StepView], failed: Sequence[StepView]
) -> Iterator[str]:
    """Yield the lines of the `failed` steps, or the job's whole log if there are none."""
    is_local = "folder" in run
    if not job["log"] and not (is_local and job["started_at"]):
        return
    # The lines of concurrent steps are interleaved, so the log is read once for each of them.
    for group in [[step] for step in failed] if any(step.line_ranges for step in failed) else [failed]:
        with closing(client.log(run["run"], job["id"], None, False)) as chunks:
            lines = split_lines(chunks)
            if run["placement"] == "run" and not is_local:
                lines = select_job_lines(lines, job["id"])
            if group:
                lines = select_step_lines(lines, steps, group)
            elif _is_dismissed_pilot(run, job):
                lines = _select_item_lines(lines)
            yield from lines


def _is_dismissed_pilot(run: RunDocument, job: JobDocument) -> bool:
    """Whether the job has failed only because its list has. It was stopped, so it has no records of its steps."""
    pilots = {name_pilots(other["id"]) for other in run["jobs"] if other.get("is_dispatcher")}
    return job["job"] in pilots and not job["reason"]


def _select_item_lines(log: Iterator[str]) -> Iterator[str]:
    """Yield the heading of the step in which a pilot runs its items, and what follows the step's input."""
    heading = ""
    for line in log:
        if line.startswith(GROUP, TIMESTAMP_CHARS):
            heading = line
        elif line.startswith(f"  {EXECUTOR_INPUT}: ", TIMESTAMP_CHARS):
            yield heading
            yield from log
