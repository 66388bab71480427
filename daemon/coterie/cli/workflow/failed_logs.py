"""`--log-failed`: the output of only the steps that failed."""

from collections.abc import Collection
from itertools import islice
from typing import Final

from coterie.cli.render.log_blocks import LogPrinter, split_lines
from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client, RequestRejected
from coterie.cluster.diagnosis.failures import find_failed_steps, list_failed_jobs
from coterie.cluster.view_parsers import parse_steps
from coterie.formats.documents import RunDocument
from coterie.formats.log_lines import select_job_lines, select_step_lines

BLOCK_LINES: Final = 1_000


def print_failed_steps(client: Client, run: RunDocument, selected: Collection[str], show: LogPrinter) -> int:
    """Print the failed steps of the `selected` jobs. Return a nonzero exit code if a log is unavailable."""
    jobs = [job for job in list_failed_jobs(run) if job["id"] in selected]
    if not jobs:
        print_message("no step has failed" if run["ended_at"] else "no job has failed so far")
        return 0
    records = {record.id: record.steps for record in parse_steps(client.run_steps(run["run"])["jobs"])}
    exit_code, is_local = 0, "folder" in run
    for job in jobs:
        steps = records.get(job["id"], ())
        failed = find_failed_steps(job["status"], steps)
        if not failed and job["reason"]:
            print_message(f"{job['id']}: {job['reason']}")
        if not job["log"] and not (is_local and job["started_at"]):
            continue
        try:
            lines = split_lines(client.log(run["run"], job["id"], None, False))
            if run["placement"] == "run" and not is_local:
                lines = select_job_lines(lines, job["id"])
            if failed:
                lines = select_step_lines(lines, steps, failed)
            while block := list(islice(lines, BLOCK_LINES)):
                show(job["id"], "\n".join(block))
        except RequestRejected as error:
            print_message(f"{job['id']}: {error.message}")
            exit_code = error.exit_code
    return exit_code
