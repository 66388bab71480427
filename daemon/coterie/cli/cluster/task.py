"""`coterie task`: submit tasks to custom workers, claim them, and record their results."""

import json
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import Seconds, daemon_options, get_client, text_argument
from coterie.cli.render.formatting import format_age, shorten_run_id
from coterie.cli.render.output import (
    encode_json,
    format_status,
    print_fields,
    print_json,
    print_message,
    print_raw,
    print_table,
)
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.formats.documents import TaskDocument

EXIT_NO_TASK: Final = 75
TAG_PATTERN: Final = r"[A-Za-z0-9._+:-]{1,64}"
FOREVER: Final = float("inf")


class Tag(click.ParamType[str, str]):
    """A tag that matches tasks to workers."""

    name = "tag"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if not re.fullmatch(TAG_PATTERN, value):
            self.fail(f"invalid tag {value!r}: use up to 64 letters, digits and . _ + : -", param, ctx)
        return value


attempt_option = click.option(
    "--attempt",
    type=click.IntRange(1),
    help="The attempt that `task next --json` reported. By default, the worker is identified by its process.",
)


@click.group("task", cls=CommandGroup)
def task() -> None:
    """Submit tasks to your own worker programs on any machine."""


@task.command(epilog="""Example:  coterie task submit --name resize --tag images --input '{"file": "a.png"}'""")
@daemon_options
@click.option("--name", required=True, help="Name of the task.")
@click.option("--tag", "tags", multiple=True, type=Tag(), help="Require a worker with this tag (repeatable).")
@click.option(
    "--priority",
    default=3.0,
    show_default=True,
    type=Seconds(0.0, 1000.0),
    help="Lower is more urgent. Priority improves as a task waits.",
)
@click.option("--input", "json_text", default="null", metavar="JSON", help="Input for the worker; use - for stdin.")
@click.option(
    "--retries", default=0, show_default=True, type=click.IntRange(0, 100), help="Number of retries after a failure."
)
@click.option(
    "--care",
    default="normal",
    show_default=True,
    type=click.Choice(["normal", "careful", "at-most-once"]),
    help=(
        "Execution guarantee. careful: start 1.5 s later, which makes duplicates very rare; at-most-once: fail "
        "if the worker is lost."
    ),
)
@click.option("--key", default="", help="Idempotency key: reusing it returns the original task.")
@click.option("--wait", is_flag=True, help="Wait for the task to finish and print its output.")
def submit(
    socket: Path | None,
    as_json: bool,
    name: str,
    tags: tuple[str, ...],
    priority: float,
    json_text: str,
    retries: int,
    care: str,
    key: str,
    wait: bool,
) -> int:
    """Submit a task and print its ID."""
    client = get_client(socket)
    request = {"name": name, "tags": tags, "priority": priority, "retries": retries, "care": care, "key": key}
    document = client.submit_task({**request, "input": _parse_json(json_text, "--input")})
    if not wait:
        print_json(document) if as_json else print(document["task"])
        return 0
    from coterie.client.worker_task import TaskFailed, WorkerTask

    code, submitted = 0, WorkerTask(client, document)
    try:
        submitted.wait()
    except TaskFailed as error:
        code = 1
        print_message(str(error))
    if as_json:
        print_json(submitted.document)
    elif code == 0:
        print_raw(_format_json(submitted.output))
    return code


@task.command("next", epilog="Example:  coterie task next --wait --tag images | { read -r id input; ...; }")
@daemon_options
@click.option(
    "--wait",
    is_flag=False,
    flag_value=FOREVER,
    default=0.0,
    type=Seconds(0.0),
    metavar="[SECONDS]",
    help="Wait for a task; without SECONDS, wait indefinitely.",
)
@click.option("--tag", "tags", multiple=True, type=Tag(), help="Accept tasks with this tag (repeatable).")
@click.option(
    "--lease",
    type=Seconds(0.0, min_open=True),
    metavar="SECONDS",
    help="Release the task this long after the last heartbeat, instead of when the calling script exits.",
)
def next_(socket: Path | None, as_json: bool, wait: float, tags: tuple[str, ...], lease: float | None) -> int:
    """Claim the next task and print its ID and input.

    The task belongs to the calling script or shell, and is released to another worker when that process exits. Without
    --tag, only untagged tasks are claimed. Exits with 75 if no task is available.
    """
    from coterie.client.worker_task import next_task

    claimed = next_task(get_client(socket), tags, None if wait == FOREVER else wait, lease, for_parent=True)
    if as_json:
        print_json({"schema": "coterie.next-task/1", "task": None if claimed is None else claimed.document})
    elif claimed is not None:
        print_raw(f"{claimed.id} {_format_json(claimed.input)}")
    else:
        print_message("no task is available for this worker")
    return EXIT_NO_TASK if claimed is None else 0


@task.command(epilog="Example:  coterie task heartbeat 3kq0x7v2m9tb || exit")
@daemon_options
@text_argument("name", metavar="TASK")
@attempt_option
def heartbeat(socket: Path | None, as_json: bool, name: str, attempt: int | None) -> None:
    """Renew the lease on a task. Fails if this worker no longer holds it."""
    document = get_client(socket).heartbeat_task(name, attempt)
    if as_json:
        print_json(document)


@task.command(epilog="""Example:  coterie task complete 3kq0x7v2m9tb --output '{"pages": 12}'""")
@daemon_options
@text_argument("name", metavar="TASK")
@click.option("--output", "json_text", default="null", metavar="JSON", help="Result of the task; use - for stdin.")
@attempt_option
def complete(socket: Path | None, as_json: bool, name: str, json_text: str, attempt: int | None) -> None:
    """Record the result of a task held by a worker on this machine."""
    document = get_client(socket).complete_task(name, _parse_json(json_text, "--output"), attempt)
    if as_json:
        print_json(document)


@task.command(epilog="Example:  coterie task fail 3kq0x7v2m9tb --reason 'no such page'")
@daemon_options
@text_argument("name", metavar="TASK")
@click.option("--reason", default="", help="Reason, shown to the submitter.")
@click.option("--retry", is_flag=True, help="Let another worker retry the task.")
@attempt_option
def fail(socket: Path | None, as_json: bool, name: str, reason: str, retry: bool, attempt: int | None) -> None:
    """Mark a task as failed."""
    document = get_client(socket).fail_task(name, reason, retry, attempt)
    if as_json:
        print_json(document)


@task.command("list", epilog="Example:  coterie task list --json | jq '.tasks[] | select(.status == \"failure\")'")
@daemon_options
@click.option(
    "--limit", default=50, show_default=True, type=click.IntRange(1, 1000), help="Maximum number of tasks to list."
)
def list_(socket: Path | None, as_json: bool, limit: int) -> None:
    """List the coterie's tasks, newest first."""
    document = get_client(socket).tasks(limit)
    if as_json:
        print_json(document)
        return
    if not document["tasks"]:
        print_message("no tasks yet; submit one with: coterie task submit --name NAME --input JSON")
        return
    headings = ["status", "task", "name", "tags", "worker", "submitted"]
    print_table(headings, [_format_row(entry) for entry in document["tasks"]], spare=["tags"])


def _format_row(entry: "TaskDocument") -> list[str]:
    worker = entry["worker_name"] or ""
    return [
        format_status(entry["status"]),
        shorten_run_id(entry["task"]),
        entry["name"],
        ", ".join(entry["tags"]),
        worker,
        format_age(entry["submitted_at"]),
    ]


@task.command(epilog="Example:  coterie task show 3kq0x7v2m9tb --json | jq .output")
@daemon_options
@text_argument("name", metavar="TASK")
def show(socket: Path | None, as_json: bool, name: str) -> None:
    """Show a task with its input and output."""
    document = get_client(socket).task(name)
    if as_json:
        print_json(document)
        return
    print_message(f"{format_status(document['status'])}  {document['name']}")
    print_fields(
        {
            "task": document["task"],
            "key": document["key"],
            "tags": ", ".join(document["tags"]),
            "worker": document["worker_name"] or "",
            "priority": _format_priority(document),
            "attempt": str(document["attempt"]),
            "last attempt": document["setback"],
            "reason": document["reason"],
            "input": _format_json(document["input"]),
            "output": _format_json(document["output"]) if document["status"] == "success" else "",
        }
    )


def _format_priority(task: "TaskDocument") -> str:
    current, initial = task["priority_now"], task["priority"]
    return f"{initial:g}" if current is None or current >= initial else f"{initial:g}, now {current:g} after waiting"


task.add_command(show, "status")


@task.command(epilog="Example:  coterie task cancel 3kq0x7v2m9tb --reason 'no longer needed'")
@daemon_options
@text_argument("name", metavar="TASK")
@click.option("--reason", default="", help="Reason, shown to the worker.")
def cancel(socket: Path | None, as_json: bool, name: str, reason: str) -> None:
    """Cancel a task. Its worker is notified at its next heartbeat."""
    document = get_client(socket).cancel_task(name, reason)
    if as_json:
        print_json(document)


def _parse_json(text: str, option: str) -> Any:
    if text == "-":
        text = sys.stdin.read()
    try:
        return json.loads(text.removeprefix("\ufeff"))
    except (ValueError, RecursionError) as error:
        raise UserError(
            f"{option} is not valid JSON: {error}", f"""a JSON string needs double quotes: {option} '"text"'"""
        ) from None


def _format_json(value: object) -> str:
    """Format a value as compact JSON."""
    return encode_json(sys.stdout, value, is_compact=True)
