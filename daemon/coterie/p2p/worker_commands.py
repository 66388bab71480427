"""`coterie p2p-workflow`: compatibility commands for worker tasks."""

import os
from collections.abc import Callable
from operator import itemgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from coterie.cli.cluster.member_tables import describe_absence
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options, single_option
from coterie.cli.render.formatting import map_peer_names
from coterie.cli.render.output import print_fields, print_json, print_message, print_raw
from coterie.p2p.commands import NAME_DEFAULT, NAME_VARIABLE, format_value, resolve_socket
from coterie.system.locations import JOB_SOCKET_VARIABLE
from coterie_protocols.errors import NotFound, UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.formats.documents import MembersDocument
    from coterie.p2p.scheduler import P2PWorkflowScheduler

Command = TypeVar("Command", bound=Callable[..., Any])


def tags_option(command: Command) -> Command:
    """Add an option that accepts the `--tags A B C` syntax of earlier tools."""
    extra_tags_argument = click.argument("more", nargs=-1, metavar="")
    return click.option("--tags", multiple=True, metavar="TAG...", help="Space-separated tags.")(
        extra_tags_argument(command)
    )


@click.group("p2p-workflow", cls=CommandGroup)
def p2p_workflow() -> None:
    """Distribute tasks to workers with the commands of earlier peer-to-peer tools.

    A worker is any program that repeatedly calls `next`, does the work and calls `complete`. P2P_PEER_ID sets its name.
    """


@p2p_workflow.command("status", epilog="Example:  coterie p2p-workflow status --json")
@daemon_options
def status(socket: Path | None, as_json: bool) -> None:
    """Show the number of pending, assigned and completed tasks."""
    scheduler = create_scheduler(socket)
    summary = scheduler.get_status()
    if members := _fetch_members(scheduler.client):
        summary["known_peers"] = len(members["members"]) - 1
        summary["machines"] = [member["name"] for member in members["members"]]
    if as_json:
        print_json({"schema": "coterie.p2p-scheduler/1", **summary})
        return
    del summary["merkle_clock"]
    if members:
        summary["machines"] = _format_machines(members)
    print_fields({name.replace("_", " "): format_value(value) for name, value in summary.items()})


def _format_machines(members: "MembersDocument") -> str:
    descriptions: list[str] = []
    for member in sorted(members["members"], key=itemgetter("name")):
        note = "this machine" if member["state"] == "self" else describe_absence(member)
        descriptions.append(f"{member['name']} ({note})" if note else member["name"])
    return ", ".join(descriptions)


@p2p_workflow.command(
    "submit", epilog="Example:  coterie p2p-workflow submit --task-id t1 --name Scrape --tags p2p-only --priority 8"
)
@daemon_options
@single_option("--task-id", required=True, help="Unique task ID.")
@single_option("--workflow-id", default="", help="ID of the workflow that the task belongs to.")
@click.option("--name", default="", help="Display name.")
@tags_option
@click.option(
    "--priority",
    type=click.IntRange(1, 10),
    default=5,
    show_default=True,
    help="Tasks with a higher priority run first; 10 is critical. Other coterie commands run lower values first.",
)
def submit(
    socket: Path | None,
    as_json: bool,
    task_id: str,
    workflow_id: str,
    name: str,
    tags: tuple[str, ...],
    more: tuple[str, ...],
    priority: int,
) -> None:
    """Submit a worker task."""
    from coterie.p2p.scheduler import P2PTask

    task = P2PTask(task_id, workflow_id, name, [*tags, *more], priority)
    if not create_scheduler(socket).submit_task(task):
        raise UserError(f"task {task_id!r} already exists", "use a different --task-id")
    if as_json:
        print_json({"schema": "coterie.p2p-task/1", "task": task.to_dict()})
    else:
        print_raw(task_id)


@p2p_workflow.command("next", epilog="Example:  coterie p2p-workflow next --json")
@daemon_options
def next_(socket: Path | None, as_json: bool) -> None:
    """Claim the most urgent task and print its ID, if any task is pending."""
    task = create_scheduler(socket).get_next_task()
    if as_json:
        print_json({"schema": "coterie.p2p-task/1", "task": None if task is None else task.to_dict()})
    elif task is None:
        print_message("no pending tasks")
    else:
        print_raw(task.task_id)


@p2p_workflow.command("complete", epilog="Example:  coterie p2p-workflow complete --task-id t1")
@daemon_options
@single_option("--task-id", required=True, help="Task ID printed by `next`.")
def complete(socket: Path | None, as_json: bool, task_id: str) -> None:
    """Mark a task as complete."""
    if not create_scheduler(socket).mark_task_complete(task_id):
        raise NotFound(f"task {task_id!r} is not held by this worker", "claim a task with `coterie p2p-workflow next`")
    if as_json:
        print_json({"schema": "coterie.p2p-completed/1", "task_id": task_id})


@p2p_workflow.command("check-tags", epilog="Example:  coterie p2p-workflow check-tags --tags p2p-only web-scraping")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document with stable keys.")
@tags_option
def check_tags(as_json: bool, tags: tuple[str, ...], more: tuple[str, ...]) -> None:
    """Show where a workflow with these tags would run."""
    from coterie.p2p.workflows import normalize_tags
    from coterie_protocols.workflow.syntax.tags import choose_route

    route, reason = choose_route(normalize_tags([*tags, *more]))
    if as_json:
        routing = {"should_bypass_github": route != "github", "is_p2p_only": route == "p2p", "why": reason}
        print_json({"schema": "coterie.p2p-tags/1", "tags": [*tags, *more], **routing})
    else:
        descriptions = {"p2p": "peer to peer", "github": "on GitHub", "either": "peer to peer or on GitHub"}
        print_raw(f"{descriptions[route]}: {reason}")
        print_raw(f"Should Bypass GitHub: {'No' if route == 'github' else 'Yes'}")
        print_raw(f"P2P Only: {'Yes' if route == 'p2p' else 'No'}")


@p2p_workflow.command("clock", epilog="Example:  coterie p2p-workflow clock --json")
@daemon_options
def clock(socket: Path | None, as_json: bool) -> None:
    """Show the coterie's clock or, without a daemon, this worker's.

    With --json, prints this worker's clock, with the coterie's under `coterie_clock`.
    """
    scheduler = create_scheduler(socket)
    merkle_clock = scheduler.merkle_clock
    members = _fetch_members(scheduler.client)
    shared = scheduler.client.clock() if members else None
    if as_json:
        print_json({"schema": "coterie.p2p-clock/1", **merkle_clock.to_dict(), "coterie_clock": shared})
    elif members and shared:
        names = map_peer_names(members)
        counts = ", ".join(f"{names.get(peer, peer)}: {seq}" for peer, (seq, _) in sorted(shared["frontier"].items()))
        print_fields({"head": " ".join(shared["heads"]), "events": str(shared["events"]), "entries": counts})
    else:
        counts = ", ".join(f"{peer}: {count}" for peer, count in merkle_clock.vector.items())
        print_fields(
            {"head": merkle_clock.head_hash or "", "height": str(merkle_clock.logical_clock), "entries": counts}
        )


def _fetch_members(client: "Client") -> "MembersDocument | None":
    """Return None without a daemon, and in a job, which cannot ask for them."""
    from coterie.client.calls.connection import DaemonNotRunning

    if JOB_SOCKET_VARIABLE in os.environ:
        return None
    try:
        return client.members()
    except DaemonNotRunning:
        return None


def create_scheduler(socket: Path | None) -> "P2PWorkflowScheduler":
    from coterie.p2p.coordinator import resolve_state_dir
    from coterie.p2p.scheduler import P2PWorkflowScheduler

    name = os.environ.get(NAME_VARIABLE) or NAME_DEFAULT
    return P2PWorkflowScheduler(name, data_dir=resolve_state_dir(), socket=resolve_socket(socket), for_parent=True)
