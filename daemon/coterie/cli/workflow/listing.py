"""`coterie workflow list`."""

from pathlib import Path

import click

from coterie.cli.local.local_client import LocalClient
from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.execution_table import steps_done
from coterie.cli.render.formatting import age, count, duration, ran_for, seconds_between, short_run
from coterie.cli.render.output import print_json, print_table, say, status_sign
from coterie.cli.workflow.targets import executions_of, is_execution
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
    local = LocalClient().newest(limit)
    try:
        client = client_of(socket)
        document, executions = client.runs(limit), executions_of(client, limit)
    except DaemonNotRunning as error:
        if not local:
            raise
        say(f"{error.message}; showing only local runs")
        document, executions = {"runs": [], "schema": "coterie.runs/1"}, []
    if as_json:
        print_json({**document, "executions": executions, "local": local})
        return
    documents: list[RunOrExecutionDocument] = [*document["runs"], *executions, *local]
    rows = sorted(map(_row, documents), reverse=True)[:limit]
    if not rows:
        say("no runs yet; submit one: coterie workflow submit FILE --watch")
        return
    headings = ["run", "kind", "status", "workflow", "event", "done", "submitted", "duration"]
    print_table(headings, [row for _, row in rows], spare=["done", "event", "duration", "kind"])


def _row(document: RunOrExecutionDocument) -> tuple[str, list[str]]:
    """Return the submission time, for sorting, and the row's cells."""
    if is_execution(document):
        return document["created_at"], _execution(document)
    return document["submitted_at"], _run(document)


def _run(run: RunDocument) -> list[str]:
    jobs = run["jobs"]
    finished = sum(job["ended_at"] is not None or job["status"] == "skipped" for job in jobs)
    return [
        short_run(run["run"]),
        "local" if "folder" in run else "run",
        status_sign("waiting for approval" if is_waiting_for_approval(run) else run["status"]),
        f"{run['workflow']} (attempt {run['run_attempt']})" if run.get("rerun_of") else run["workflow"],
        run["event"],
        count(len(jobs), "job") if finished == len(jobs) else f"{finished} of {count(len(jobs), 'job')}",
        age(run["submitted_at"]),
        duration(seconds_between(run["submitted_at"], run["ended_at"])),
    ]


def _execution(execution: ExecutionDocument) -> list[str]:
    return [
        short_run(execution["id"]),
        "local" if "folder" in execution else "execution",
        status_sign("waiting for input" if execution["waiting for input"] else execution["status"]),
        execution["workflow"],
        "",
        steps_done(execution["counts"]),
        age(execution["created_at"]),
        ran_for(execution),
    ]
