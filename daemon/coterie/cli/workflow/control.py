"""Commands that change a run or an execution: cancel, keep, approve, pause, resume, skip, retry, signal."""

import json
from pathlib import Path

import click

from coterie.cli.options import client_of, daemon_options, optional_run, run_argument, text_argument
from coterie.cli.render.formatting import age, short_run
from coterie.cli.render.output import give, print_json, say
from coterie.cli.workflow.targets import find_execution, find_target, is_execution
from coterie.client.calls.client import Client, Document
from coterie.formats.documents import ExecutionDocument, RunOrExecutionDocument
from coterie_protocols.errors import NotFound, UserError

GOES_ON = frozenset({"queued", "pending", "running", "paused"})


@click.command("cancel", epilog="Example:  coterie workflow cancel 3fk2 --reason 'wrong branch'")
@daemon_options
@run_argument
@click.option("--reason", default="", help="Why; it is shown to others.")
def cancel(socket: Path | None, as_json: bool, run: str, reason: str) -> None:
    """Cancel a run: its jobs stop on every peer, and no others start.

    An execution has ended when this returns. What had ended before stays as it is, and is told.

    A run that another machine submitted is cancelled there, or on an admin's machine.
    """
    client = client_of(socket)
    found = find_target(client, run)
    name = found["id"] if is_execution(found) else found["run"]
    if found["status"] not in GOES_ON:
        document, told = found, _ended(found, name)
    elif is_execution(found):
        document = client.command(name, "cancel", {"reason": reason})
        told = f"{document['status']}; go on with: coterie workflow retry {short_run(name)}"
    else:
        document = client.cancel(name, reason)
        told = f"cancelled; follow its end with: coterie workflow watch {short_run(name)}"
    if as_json:
        print_json(document)
    else:
        give(name)
        say(told)


def _ended(found: RunOrExecutionDocument, name: str) -> str:
    again = f"run it again: coterie workflow rerun {short_run(name)}"
    return f"nothing to cancel: it ended {age(found['ended_at'])} ({found['status']}); {again}"


@click.command("keep", epilog="Example:  coterie workflow keep last")
@daemon_options
@run_argument
@click.option("--undo", is_flag=True, help="Let them go by age again, like those of other runs.")
def keep(socket: Path | None, as_json: bool, run: str, undo: bool) -> None:
    """Keep the files of RUN for good, on all machines that have them.

    Else its logs, artifacts and source tree go at last, as the setting `keep` of each machine says.
    """
    client = client_of(socket)
    found = find_target(client, run)
    if is_execution(found):
        raise UserError(
            "only runs of GitHub Actions files can be kept", "executions go by the setting engine_keep_days"
        )
    document = client.keep_run(found["run"], not undo)
    if as_json:
        print_json(document)
    else:
        say(f"{short_run(document['run'])} {'goes by age again' if undo else 'is kept for good'}")


@click.command("approve", epilog="Example:  coterie workflow approve 3fk2 --job deploy --comment 'after the freeze'")
@daemon_options
@optional_run
@click.option("--job", help="Only this job; else all that wait for this machine.")
@click.option("--reject", is_flag=True, help="Fail the jobs instead.")
@click.option("--comment", default="", help="Why; it is shown to others.")
def approve(socket: Path | None, as_json: bool, run: str | None, job: str | None, reject: bool, comment: str) -> None:
    """Approve or reject the jobs of RUN that wait for this machine. Without RUN it is the one that waits.

    `coterie environment set NAME --approver MEMBER` says which jobs wait, and for whom.
    """
    client = client_of(socket)
    found = find_target(client, run or _waiting(client))
    if is_execution(found):
        raise UserError("executions wait for no approval", "answer an `input` step: coterie workflow answer")
    document = client.approve(found["run"], job, reject, comment)
    if as_json:
        print_json(document)
        return
    give(found["run"])
    say(f"{'rejected' if reject else 'approved'}; follow it with: coterie workflow watch {short_run(found['run'])}")


def _waiting(client: Client) -> str:
    """The one run that waits for this machine. Raises UserError where there are several, NotFound for none."""
    runs: list[str] = client.status().get("approvals", [])
    if not runs:
        raise NotFound("no run waits for an approval by this machine", "those that wait for others: coterie list")
    if len(runs) > 1:
        names = " or ".join(map(short_run, runs))  # no commands to copy: whoever wants to reject would approve
        raise UserError(
            f"{len(runs)} runs wait for an approval by this machine",
            f"name the one that you mean: {names}; to see one: coterie status RUN",
        )
    return runs[0]


def _change(socket: Path | None, as_json: bool, run: str, verb: str, body: Document | None = None) -> None:
    """Gives one command and prints the id of the execution; what it is now, and what comes next, is talk."""
    client = client_of(socket)
    found = find_execution(client, run, verb)
    show(client.command(found["id"], verb, body), as_json)


def show(document: ExecutionDocument, as_json: bool) -> None:
    """Prints the result of a command: the id, or the whole execution as JSON."""
    from coterie.cli.render.execution_table import next_command  # `cancel` and `approve` do without

    if as_json:
        print_json(document)
        return
    give(document["id"])
    following = next_command(document)
    say(document["status"] + (f"; {following[0]}: {following[1]}" if following else ""))


@click.command("pause", epilog="Example:  coterie workflow pause ex-01kajq")
@daemon_options
@run_argument
def pause(socket: Path | None, as_json: bool, run: str) -> None:
    """Pause an execution: running steps go on, and no others start."""
    _change(socket, as_json, run, "pause")


@click.command("resume", epilog="Example:  coterie workflow resume ex-01kajq")
@daemon_options
@run_argument
def resume(socket: Path | None, as_json: bool, run: str) -> None:
    """Resume a paused execution."""
    _change(socket, as_json, run, "resume")


@click.command("skip", epilog="Example:  coterie workflow skip ex-01kajq publish --reason 'done by hand'")
@daemon_options
@run_argument
@text_argument("step")
@click.option("--reason", default="", help="Why; it is shown to others.")
def skip(socket: Path | None, as_json: bool, run: str, step: str, reason: str) -> None:
    """Skip STEP of an execution: it counts as done, without a result. If it runs, it is stopped."""
    _change(socket, as_json, run, "skip", {"step": step, "reason": reason})


@click.command("retry", epilog="Example:  coterie workflow retry @last-failed && coterie workflow watch @last")
@daemon_options
@run_argument
@text_argument("step", required=False)
def retry(socket: Path | None, as_json: bool, run: str, step: str | None) -> None:
    """Retry STEP of an execution, or all that failed or were cancelled.

    What had completed stays as it is. RUN is an execution. It runs the source tree that it was submitted with: after a
    change of code, submit again.
    """
    _change(socket, as_json, run, "retry", {} if step is None else {"step": step})


@click.command("signal", epilog="""Example:  coterie workflow signal ex-01kajq approved --data '{"by": "ada"}'""")
@daemon_options
@run_argument
@text_argument("name")
@click.option("--data", metavar="JSON", help="What the step that waits for the signal returns  [default: null]")
def signal(socket: Path | None, as_json: bool, run: str, name: str, data: str | None) -> None:
    """Send the signal NAME to an execution. A step that waits for it takes it, now or later."""
    _change(socket, as_json, run, "signal", {"name": name, "data": _parsed(data)})


def _parsed(data: str | None) -> object:
    try:
        return None if data is None else json.loads(data)
    except ValueError as error:
        raise UserError(f"--data is not JSON: {error}", "a text needs its quotes: --data '\"text\"'") from None
