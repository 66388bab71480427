"""Commands that change a run or an execution: cancel, keep, approve, pause, resume, skip, retry, signal."""

import json
from pathlib import Path

import click

from coterie.cli.options import daemon_options, get_client, optional_run_argument, run_argument, text_argument
from coterie.cli.render.formatting import format_age, shorten_run_id
from coterie.cli.render.output import (
    print_for_scripts,
    print_json,
    print_message,
)
from coterie.cli.render.terminal_text import flatten_line
from coterie.cli.runs.targets import fetch_run_title, find_execution, find_target, is_execution
from coterie.client.calls.client import Client, Document
from coterie.client.calls.connection import quote_segment
from coterie.formats.documents import ExecutionDocument, KeptRunDocument, RunDocument, RunOrExecutionDocument
from coterie.formats.short_names import parse_run_name
from coterie_protocols.errors import NotFound, UserError

ACTIVE_STATUSES = frozenset({"queued", "pending", "running", "paused"})


@click.command("cancel", epilog="Example:  coterie workflow cancel 3fk2 --reason 'wrong branch'")
@daemon_options
@run_argument
@click.option("--reason", default="", help="Reason, shown to the whole coterie.")
def cancel(socket: Path | None, as_json: bool, run: str, reason: str) -> None:
    """Cancel a run.

    Its running jobs stop on every machine. Only jobs with `if: always()` or `if: cancelled()` still run; cancel the run
    again to stop them too. For an execution, the command waits until it has stopped. A run that has already finished is
    left unchanged.

    Only the submitting machine or an admin can cancel a run.
    """
    client = get_client(socket)
    target = find_target(client, run)
    name = target["id"] if is_execution(target) else target["run"]
    if target["status"] not in ACTIVE_STATUSES:
        document, message = target, _format_already_finished(target, name)
    elif is_execution(target):
        document = client.command(name, "cancel", {"reason": reason})
        message = f"{document['status']}; to continue: coterie retry {shorten_run_id(name)}"
    else:
        document = client.cancel(name, reason)
        title = fetch_run_title(client, target)
        message = f"cancelled {title}; to watch it stop: coterie watch {shorten_run_id(name)}"
        if document["status"] in ACTIVE_STATUSES:
            message += "\njobs with always() or cancelled() still run; to stop them too, cancel the run again"
    if as_json:
        print_json(document)
    else:
        print_for_scripts(name)
        print_message(message)


def _format_already_finished(target: RunOrExecutionDocument, name: str) -> str:
    hint = f"to rerun: coterie rerun {shorten_run_id(name)}"
    return f"nothing to cancel: it finished {format_age(target['ended_at'])} ({target['status']}); {hint}"


@click.command("keep", epilog="Example:  coterie workflow keep last")
@daemon_options
@run_argument
@click.option("--undo", is_flag=True, help="Unpin the run, so that its files expire normally.")
def keep(socket: Path | None, as_json: bool, run: str, undo: bool) -> None:
    """Pin RUN so that its files never expire on any machine.

    Otherwise, its logs, artifacts and source tree eventually expire according to each machine's `keep` setting.
    """
    client = get_client(socket)
    target = find_target(client, run)
    if is_execution(target):
        raise UserError(
            "only runs of GitHub Actions workflows can be pinned",
            "the retention of executions is set by engine_keep_days",
        )
    document: KeptRunDocument = client.post(f"/v1/workflows/{quote_segment(target['run'])}/keep", {"keep": not undo})
    if as_json:
        print_json(document)
    else:
        verb = "unpinned" if undo else "pinned"
        print_message(f"{verb} {shorten_run_id(document['run'])}, {fetch_run_title(client, target)}")


@click.command("approve", epilog="Example:  coterie workflow approve 3fk2 --job deploy --comment 'after the freeze'")
@daemon_options
@optional_run_argument
@click.option("--job", multiple=True, help="Only this job (repeatable)  [default: all that this machine can approve]")
@click.option("--reject", is_flag=True, help="Reject the jobs, which fails them.")
@click.option("--comment", default="", help="Comment, shown to the whole coterie.")
def approve(
    socket: Path | None, as_json: bool, run: str | None, job: tuple[str, ...], reject: bool, comment: str
) -> None:
    """Approve or reject the jobs of RUN that are waiting for approval.

    RUN can be omitted if only one run is waiting for this machine's approval, unless it is a fork's commit.
    Configure approvers with `coterie environment set NAME --approver MACHINE`.

    `coterie status RUN` shows who requested the run, and its inputs.
    """
    from coterie.cli.render.insights import fetch_pending_deployments, format_pending_deployments
    from coterie.cli.render.run_context import format_request, format_source  # Not needed by the other commands.
    from coterie.cli.runs.status import fetch_row

    client = get_client(socket)
    target = find_target(client, run or _find_run_awaiting_approval(client))
    if is_execution(target):
        raise UserError("executions do not use approvals", "to answer an `input` step: coterie answer")
    if not run or parse_run_name(run) or not target["run"].startswith(run.strip().lower()):
        _refuse_unnamed_commit(target)
    row = None if as_json else fetch_row(client, target)
    if row is not None and any(entry.get("approvers") for entry in target["jobs"]):
        for line in (
            *format_request(target, row),
            *format_pending_deployments(fetch_pending_deployments(client, target)),
        ):
            print_message(line)
    for warning in () if reject or as_json else target.get("warnings", ()):
        print_message(f"warning: {warning}")
    for name in dict.fromkeys(job or [None]):
        request = {"job": name, "reject": reject, "comment": comment}
        document: RunDocument = client.post(f"/v1/workflows/{quote_segment(target['run'])}/approval", request)
    if as_json:
        print_json(document)
        return
    print_for_scripts(target["run"])
    waiting = {entry["id"] for entry in document["jobs"] if entry.get("approvers")}
    decided = (entry for entry in target["jobs"] if entry.get("approvers") and entry["id"] not in waiting)
    if environments := ", ".join(dict.fromkeys(name for entry in decided for name in entry.get("environments", ()))):
        print_message(f"environment {environments}: {format_source(row) if row else ''}")
    verb = "rejected" if reject else "approved"
    print_message(
        f"{verb} {fetch_run_title(client, target)}; to watch it: coterie watch {shorten_run_id(target['run'])}"
    )
    if document.get("missing_voters") and not reject:
        print_message(document.get("finality_note", ""))


def _refuse_unnamed_commit(run: RunDocument) -> None:
    """Raise UserError for a fork's request. Its author can replace the commit that the user reviewed at any time."""
    from coterie_protocols.scheduling.authority.trust import FORK_GATE  # Not needed by the other commands.

    if any(FORK_GATE in job.get("environments", ()) for job in run["jobs"]):
        raise UserError(
            f"a fork's commit is approved or rejected only by the ID of its request: {flatten_line(run['workflow'])}",
            f"if that is the commit that you reviewed, repeat the command with {shorten_run_id(run['run'])} as RUN",
        )


def _find_run_awaiting_approval(client: Client) -> str:
    """Return the only run waiting for this machine's approval. Raise NotFound if none, UserError if several."""
    runs: list[str] = client.status()["approvals"]
    if not runs:
        raise NotFound(
            "no run is waiting for this machine's approval", "to see runs waiting for other approvers: coterie list"
        )
    if len(runs) > 1:
        # The hint omits the approve command, which a user who meant to reject might copy.
        names = " or ".join(map(shorten_run_id, runs))
        raise UserError(
            f"{len(runs)} runs are waiting for this machine's approval",
            f"specify one: {names}; to inspect a run: coterie status RUN",
        )
    return runs[0]


def _send_command(socket: Path | None, as_json: bool, run: str, verb: str, body: Document | None = None) -> None:
    """Send a command to an execution and print the result."""
    client = get_client(socket)
    target = find_execution(client, run, verb)
    print_command_result(client.command(target["id"], verb, body), as_json)


def print_command_result(document: ExecutionDocument, as_json: bool) -> None:
    """Print the execution as JSON, or its ID on stdout and its status and next command on stderr."""
    from coterie.cli.render.execution_table import suggest_next_command  # Not needed by `cancel` and `approve`.

    if as_json:
        print_json(document)
        return
    print_for_scripts(document["id"])
    suggestion = suggest_next_command(document)
    print_message(document["status"] + (f"; {suggestion[0]}: {suggestion[1]}" if suggestion else ""))


@click.command("pause", epilog="Example:  coterie workflow pause ex-01kajq")
@daemon_options
@optional_run_argument
def pause(socket: Path | None, as_json: bool, run: str | None) -> None:
    """Pause an execution: running steps continue, but no new ones start."""
    if run is None:
        raise UserError("pause needs the RUN of an execution", "to stop a machine from taking jobs: coterie peer drain")
    _send_command(socket, as_json, run, "pause")


@click.command("resume", epilog="Example:  coterie workflow resume ex-01kajq")
@daemon_options
@run_argument
def resume(socket: Path | None, as_json: bool, run: str) -> None:
    """Resume a paused execution."""
    _send_command(socket, as_json, run, "resume")


@click.command("skip", epilog="Example:  coterie workflow skip ex-01kajq publish --reason 'done manually'")
@daemon_options
@run_argument
@text_argument("step")
@click.option("--reason", default="", help="Reason, shown to other users.")
def skip(socket: Path | None, as_json: bool, run: str, step: str, reason: str) -> None:
    """Skip STEP of an execution, treating it as done with no result.

    If the step is running, it is stopped.
    """
    _send_command(socket, as_json, run, "skip", {"step": step, "reason": reason})


@click.command("retry", epilog="Example:  coterie workflow retry @last-failed && coterie workflow watch @last")
@daemon_options
@run_argument
@text_argument("step", required=False)
def retry(socket: Path | None, as_json: bool, run: str, step: str | None) -> None:
    """Retry STEP of an execution, or all its failed and cancelled steps.

    Completed steps are not rerun. The execution uses its original source tree, so submit it again to pick up code
    changes.
    """
    _send_command(socket, as_json, run, "retry", {} if step is None else {"step": step})


@click.command("signal", epilog="""Example:  coterie workflow signal ex-01kajq approved --data '{"by": "ada"}'""")
@daemon_options
@run_argument
@text_argument("name")
@click.option("--data", metavar="JSON", help="Value returned by the step that receives the signal  [default: null]")
def signal(socket: Path | None, as_json: bool, run: str, name: str, data: str | None) -> None:
    """Send the signal NAME to an execution.

    If no step is waiting for the signal yet, it is queued until one is.
    """
    _send_command(socket, as_json, run, "signal", {"name": name, "data": _parse_data(data)})


def _parse_data(data: str | None) -> object:
    try:
        return None if data is None else json.loads(data)
    except ValueError as error:
        raise UserError(
            f"--data is not valid JSON: {error}", "a JSON string needs double quotes: --data '\"text\"'"
        ) from None
