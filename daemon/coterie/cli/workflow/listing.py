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
@click.option("--limit", default=20, show_default=True, type=click.IntRange(1, 1000), help="How many at most.")
def list_(socket: Path | None, as_json: bool, limit: int) -> None:
    """List runs, the newest first: of the coterie, of this machine's engine, and those that `coterie run` kept here.

    The last are of the kind `local`, and are listed without a daemon too. With --json executions are in `executions`,
    and local runs and executions in `local`.
    """
    local = LocalClient().newest(limit)
    try:
        client = client_of(socket)
        document, executions = client.runs(limit), executions_of(client, limit)
    except DaemonNotRunning as error:
        if not local:
            raise
        say(f"{error.message}; these ran on this machine alone")
        document, executions = {"runs": [], "schema": "coterie.runs/1"}, []
    if as_json:
        print_json({**document, "executions": executions, "local": local})
        return
    listed: list[RunOrExecutionDocument] = [*document["runs"], *executions, *local]
    rows = sorted(map(_row, listed), reverse=True)[:limit]
    if not rows:
        say("no runs yet; submit one: coterie workflow submit FILE --watch")
        return
    headings = ["run", "kind", "status", "workflow", "event", "done", "submitted", "took"]
    print_table(headings, [row for _, row in rows], spare=["done", "event", "took", "kind"])


def _row(document: RunOrExecutionDocument) -> tuple[str, list[str]]:
    """The start of the run, and its cells."""
    if is_execution(document):
        return document["created_at"], _execution(document)
    return document["submitted_at"], _run(document)


def _run(run: RunDocument) -> list[str]:
    jobs = run["jobs"]
    ended = sum(job["ended_at"] is not None or job["status"] == "skipped" for job in jobs)
    return [
        short_run(run["run"]),
        "local" if "folder" in run else "run",
        status_sign("asks" if is_waiting_for_approval(run) else run["status"]),
        f"{run['workflow']} (attempt {run['run_attempt']})" if run.get("rerun_of") else run["workflow"],
        run["event"],
        count(len(jobs), "job") if ended == len(jobs) else f"{ended} of {count(len(jobs), 'job')}",
        age(run["submitted_at"]),
        duration(seconds_between(run["submitted_at"], run["ended_at"])),
    ]


def _execution(execution: ExecutionDocument) -> list[str]:
    return [
        short_run(execution["id"]),
        "local" if "folder" in execution else "execution",
        status_sign("asks" if execution["asks"] else execution["status"]),
        execution["workflow"],
        "",
        steps_done(execution["counts"]),
        age(execution["created_at"]),
        ran_for(execution),
    ]
