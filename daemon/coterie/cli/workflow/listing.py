"""`coterie workflow list`."""

from pathlib import Path

import click

from coterie.cli.local.local_client import LocalClient
from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.execution_table import format_step_progress
from coterie.cli.render.formatting import (
    format_age,
    format_count,
    format_duration,
    format_finality,
    format_run_time,
    seconds_between,
    shorten_run_id,
)
from coterie.cli.render.output import format_status, print_json, print_message, print_table
from coterie.cli.workflow.targets import is_execution, list_executions
from coterie.client.calls.client import DaemonNotRunning
from coterie.cluster.diagnosis.waiting import is_waiting_for_approval
from coterie.formats.documents import ExecutionDocument, RunDocument, RunOrExecutionDocument


@click.command("list", epilog="Example:  coterie workflow list --limit 5")
@daemon_options
@click.option(
    "--limit", default=20, show_default=True, type=click.IntRange(1, 1000), help="Maximum number of runs to list."
)
def list_(socket: Path | None, as_json: bool, limit: int) -> None:
    """List runs, newest first.

    Includes the coterie's runs, this machine's executions, and the local runs of `coterie run`. Local runs are listed
    even without a daemon. With --json, executions are in `executions`, and local runs and executions in `local`.
    """
    local = LocalClient().list_newest(limit)
    try:
        client = get_client(socket)
        document, executions = client.runs(limit), list_executions(client, limit)
    except DaemonNotRunning as error:
        if not local:
            raise
        print_message(f"{error.message}; showing only local runs")
        document, executions = {"runs": [], "schema": "coterie.runs/1"}, []
    if as_json:
        print_json({**document, "executions": executions, "local": local})
        return
    documents: list[RunOrExecutionDocument] = [*document["runs"], *executions, *local]
    rows = sorted(map(_format_row, documents), reverse=True)[:limit]
    if not rows:
        print_message("no runs yet; submit one: coterie workflow submit FILE --watch")
        return
    headings = ["run", "kind", "status", "workflow", "event", "done", "submitted", "duration"]
    print_table(headings, [row for _, row in rows], spare=["done", "event", "duration", "kind"])


def _format_row(document: RunOrExecutionDocument) -> tuple[str, list[str]]:
    """Return the submission time, for sorting, and the row's cells."""
    if is_execution(document):
        return document["created_at"], _format_execution(document)
    return document["submitted_at"], _format_run(document)


def _format_run(run: RunDocument) -> list[str]:
    jobs = run["jobs"]
    finished = sum(job["ended_at"] is not None or job["status"] == "skipped" for job in jobs)
    return [
        shorten_run_id(run["run"]),
        "local" if "folder" in run else "trial" if run.get("is_trial") else "run",
        format_status("waiting for approval" if is_waiting_for_approval(run) else run["status"]) + format_finality(run),
        f"{run['workflow']} (attempt {run['run_attempt']})" if run.get("rerun_of") else run["workflow"],
        run["event"],
        format_count(len(jobs), "job") if finished == len(jobs) else f"{finished} of {format_count(len(jobs), 'job')}",
        format_age(run["submitted_at"]),
        format_duration(seconds_between(run["submitted_at"], run["ended_at"])),
    ]


def _format_execution(execution: ExecutionDocument) -> list[str]:
    return [
        shorten_run_id(execution["id"]),
        "local" if "folder" in execution else "execution",
        format_status("waiting for input" if execution["asks"] else execution["status"]),
        execution["workflow"],
        "",
        format_step_progress(execution["counts"]),
        format_age(execution["created_at"]),
        format_run_time(execution),
    ]
