"""`coterie task`: tasks for programs of one's own, from submitting them to their results."""

import json
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import client_of, daemon_options, text_argument
from coterie.cli.render.formatting import age, short_run
from coterie.cli.render.output import give, print_fields, print_json, print_table, say, status_sign
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.formats.documents import TaskDocument

EXIT_NONE: Final = 75
TAG: Final = r"[A-Za-z0-9._+:-]{1,64}"
FOR_EVER: Final = float("inf")


class Tag(click.ParamType[str, str]):
    """A word by which tasks and workers find each other."""

    name = "tag"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Fails with a usage error for what is no tag."""
        if not re.fullmatch(TAG, value):
            self.fail(f"{value!r} is no tag: letters, digits and . _ + : - and at most 64 of them", param, ctx)
        return value


@click.group("task", cls=CommandGroup)
def task() -> None:
    """Submit tasks for programs of your own, and take them on any machine of the coterie."""


@task.command(epilog="""Example:  coterie task submit --name resize --tag images --input '{"file": "a.png"}'""")
@daemon_options
@click.option("--name", required=True, help="What is to be done, in words of your own.")
@click.option("--tag", "tags", multiple=True, type=Tag(), help="Only for workers that name this tag; may repeat.")
@click.option(
    "--priority",
    default=3.0,
    show_default=True,
    type=click.FloatRange(0.0, 1000.0),
    help="1 is urgent; waiting tasks rise.",
)
@click.option("--input", "given", default="null", metavar="JSON", help="The data for the worker; - is stdin.")
@click.option("--retries", default=0, show_default=True, type=click.IntRange(0, 100), help="Tries after a failure.")
@click.option(
    "--care",
    default="normal",
    show_default=True,
    type=click.Choice(["normal", "careful", "at-most-once"]),
    help="careful: begin 1.5 s later, and hardly ever twice; at-most-once: fail if the worker is lost.",
)
@click.option("--key", default="", help="The same key again gives the task that was submitted with it first.")
@click.option("--wait", is_flag=True, help="Wait for the end, and print what the worker returned.")
def submit(
    socket: Path | None,
    as_json: bool,
    name: str,
    tags: tuple[str, ...],
    priority: float,
    given: str,
    retries: int,
    care: str,
    key: str,
    wait: bool,
) -> int:
    """Submit a task and print its id."""
    client = client_of(socket)
    request = {"name": name, "tags": tags, "priority": priority, "retries": retries, "care": care, "key": key}
    document = client.submit_task({**request, "input": _json(given, "--input")})
    if not wait:
        print_json(document) if as_json else print(document["task"])
        return 0
    from coterie.client.worker_task import TaskFailed, WorkerTask

    code, ended = 0, WorkerTask(client, document)
    try:
        ended.wait()
    except TaskFailed as failed:
        code = 1
        say(str(failed))
    if as_json:
        print_json(ended.document)
    elif code == 0:
        give(_text(ended.output))
    return code


@task.command("next", epilog="Example:  coterie task next --wait --tag images | { read -r id input; ...; }")
@daemon_options
@click.option(
    "--wait",
    is_flag=False,
    flag_value=FOR_EVER,
    default=0.0,
    type=click.FloatRange(0.0),
    metavar="[SECONDS]",
    help="Wait for a task, without a number for ever.",
)
@click.option("--tag", "tags", multiple=True, type=Tag(), help="Take tasks with this tag; may repeat.")
@click.option(
    "--lease",
    type=click.FloatRange(0.0, min_open=True),
    metavar="SECONDS",
    help="Give the task to others so long after the last heartbeat, not when this script ends.",
)
def next_(socket: Path | None, as_json: bool, wait: float, tags: tuple[str, ...], lease: float | None) -> int:
    """Take the next task, and print its id and its input.

    The task is that of the script or shell that runs this command, and goes to another worker when that ends. Without
    --tag it takes tasks that have no tags. The exit code is 75 if there is no task.
    """
    from coterie.client.worker_task import next_task

    found = next_task(client_of(socket), tags, None if wait == FOR_EVER else wait, lease, for_parent=True)
    if as_json:
        print_json({"schema": "coterie.next-task/1", "task": None if found is None else found.document})
    elif found is not None:
        give(f"{found.id} {_text(found.input)}")
    else:
        say("there is no task for this worker now")
    return EXIT_NONE if found is None else 0


@task.command(epilog="Example:  coterie task heartbeat 3kq0x7v2m9tb || exit")
@daemon_options
@text_argument("name", metavar="TASK")
def heartbeat(socket: Path | None, as_json: bool, name: str) -> None:
    """Tell that a task is still worked on; fails if it is no longer this worker's."""
    document = client_of(socket).keep_task(name)
    if as_json:
        print_json(document)


@task.command(epilog="""Example:  coterie task complete 3kq0x7v2m9tb --output '{"pages": 12}'""")
@daemon_options
@text_argument("name", metavar="TASK")
@click.option("--output", "given", default="null", metavar="JSON", help="What the task came to; - is stdin.")
def complete(socket: Path | None, as_json: bool, name: str, given: str) -> None:
    """Record the result of a task that this machine's worker has."""
    document = client_of(socket).complete_task(name, _json(given, "--output"))
    if as_json:
        print_json(document)


@task.command(epilog="Example:  coterie task fail 3kq0x7v2m9tb --reason 'no such page'")
@daemon_options
@text_argument("name", metavar="TASK")
@click.option("--reason", default="", help="Shown to whoever submitted the task.")
@click.option("--retry", is_flag=True, help="Let another worker try.")
def fail(socket: Path | None, as_json: bool, name: str, reason: str, retry: bool) -> None:
    """Record that a task could not be done."""
    document = client_of(socket).fail_task(name, reason, retry)
    if as_json:
        print_json(document)


@task.command("list", epilog="Example:  coterie task list --json | jq '.tasks[] | select(.status == \"failure\")'")
@daemon_options
@click.option("--limit", default=50, show_default=True, type=click.IntRange(1, 1000), help="The newest so many.")
def list_(socket: Path | None, as_json: bool, limit: int) -> None:
    """List the tasks of the coterie, the newest first."""
    document = client_of(socket).tasks(limit)
    if as_json:
        print_json(document)
        return
    if not document["tasks"]:
        say("no task yet; submit one with: coterie task submit --name NAME --input JSON")
        return
    headings = ["status", "task", "name", "tags", "worker", "submitted"]
    print_table(headings, [_row(each) for each in document["tasks"]], spare=["tags"])


def _row(each: "TaskDocument") -> list[str]:
    worker = each["worker_name"] or ""
    return [
        status_sign(each["status"]),
        short_run(each["task"]),
        each["name"],
        ", ".join(each["tags"]),
        worker,
        age(each["submitted_at"]),
    ]


@task.command(epilog="Example:  coterie task show 3kq0x7v2m9tb --json | jq .output")
@daemon_options
@text_argument("name", metavar="TASK")
def show(socket: Path | None, as_json: bool, name: str) -> None:
    """Show one task with its input and output."""
    document = client_of(socket).task(name)
    if as_json:
        print_json(document)
        return
    say(f"{status_sign(document['status'])}  {document['name']}")
    print_fields(
        {
            "task": document["task"],
            "key": document["key"],
            "tags": ", ".join(document["tags"]),
            "worker": document["worker_name"] or "",
            "priority": _priority(document),
            "attempt": str(document["attempt"]),
            "last try": document["setback"],
            "reason": document["reason"],
            "input": _text(document["input"]),
            "output": _text(document["output"]) if document["status"] == "success" else "",
        }
    )


def _priority(task: "TaskDocument") -> str:
    now, given = task["priority_now"], task["priority"]
    return f"{given:g}" if now is None or now >= given else f"{given:g}, by waiting {now:g}"


task.add_command(show, "status")


@task.command(epilog="Example:  coterie task cancel 3kq0x7v2m9tb --reason 'not needed any more'")
@daemon_options
@text_argument("name", metavar="TASK")
@click.option("--reason", default="", help="Shown to the worker.")
def cancel(socket: Path | None, as_json: bool, name: str, reason: str) -> None:
    """End a task, whoever works on it; its worker learns that at the next heartbeat."""
    document = client_of(socket).cancel_task(name, reason)
    if as_json:
        print_json(document)


def _json(text: str, option: str) -> Any:
    if text == "-":
        text = sys.stdin.read()
    try:
        return json.loads(text)
    except ValueError as error:
        raise UserError(
            f"{option} is no JSON: {error}", f"""a text needs quotes of its own: {option} '"text"'"""
        ) from None


def _text(value: object) -> str:
    """JSON on one line."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))
