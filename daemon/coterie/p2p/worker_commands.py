"""`coterie p2p-workflow`: tasks for workers, by the commands of earlier tools."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options
from coterie.cli.render.output import give, print_fields, print_json, say
from coterie.p2p.commands import NAME_DEFAULT, NAME_VARIABLE, chosen_socket, shown
from coterie_protocols.errors import NotFound, UserError

if TYPE_CHECKING:
    from coterie.p2p.scheduler import P2PWorkflowScheduler

Command = TypeVar("Command", bound=Callable[..., Any])


def tags_option(command: Command) -> Command:
    """`--tags A B C`, as earlier tools take them."""
    more = click.argument("more", nargs=-1, metavar="")
    return click.option("--tags", multiple=True, metavar="TAG...", help="Its tags, separated by blanks.")(more(command))


@click.group("p2p-workflow", cls=CommandGroup)
def p2p_workflow() -> None:
    """Hand tasks to workers, by the commands of earlier peer-to-peer tools.

    A worker is a loop of any program: next, do, complete. P2P_PEER_ID is its name.
    """


@p2p_workflow.command("status", epilog="Example:  coterie p2p-workflow status --json")
@daemon_options
def status(socket: Path | None, as_json: bool) -> None:
    """Count the tasks that wait, those that workers have, and those that are done."""
    found = _scheduler(socket).get_status()
    if as_json:
        print_json({"schema": "coterie.p2p-scheduler/1", **found})
    else:
        print_fields({name.replace("_", " "): shown(value) for name, value in found.items() if name != "merkle_clock"})


@p2p_workflow.command(
    "submit", epilog="Example:  coterie p2p-workflow submit --task-id t1 --name Scrape --tags p2p-only --priority 8"
)
@daemon_options
@click.option("--task-id", required=True, help="An id that no other task has.")
@click.option("--workflow-id", default="", help="The workflow that it belongs to.")
@click.option("--name", default="", help="What people call it.")
@tags_option
@click.option(
    "--priority",
    type=click.IntRange(1, 10),
    default=5,
    show_default=True,
    help="Higher is sooner, 10 is critical; elsewhere in coterie lower is sooner.",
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
    """Submit a task for workers."""
    from coterie.p2p.scheduler import P2PTask

    task = P2PTask(task_id, workflow_id, name, [*tags, *more], priority)
    if not _scheduler(socket).submit_task(task):
        raise UserError(f"there is a task {task_id!r} already", "give this one another --task-id")
    if as_json:
        print_json({"schema": "coterie.p2p-task/1", "task": task.to_dict()})
    else:
        give(task_id)


@p2p_workflow.command("next", epilog="Example:  coterie p2p-workflow next --json")
@daemon_options
def next_(socket: Path | None, as_json: bool) -> None:
    """Take the most urgent task, and print its id; nothing where there is none."""
    found = _scheduler(socket).get_next_task()
    if as_json:
        print_json({"schema": "coterie.p2p-task/1", "task": None if found is None else found.to_dict()})
    elif found is None:
        say("no task waits")
    else:
        give(found.task_id)


@p2p_workflow.command("complete", epilog="Example:  coterie p2p-workflow complete --task-id t1")
@daemon_options
@click.option("--task-id", required=True, help="A task that `next` gave.")
def complete(socket: Path | None, as_json: bool, task_id: str) -> None:
    """Say that a task is done."""
    if not _scheduler(socket).mark_task_complete(task_id):
        raise NotFound(f"this worker has no task {task_id!r}", "take one with: coterie p2p-workflow next")
    if as_json:
        print_json({"schema": "coterie.p2p-completed/1", "task_id": task_id})


@p2p_workflow.command("check-tags", epilog="Example:  coterie p2p-workflow check-tags --tags p2p-only web-scraping")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document with stable keys.")
@tags_option
def check_tags(as_json: bool, tags: tuple[str, ...], more: tuple[str, ...]) -> None:
    """Say where a workflow with these tags runs."""
    from coterie_protocols.workflow.tags import route_of

    route, why = route_of([*tags, *more])
    if as_json:
        told = {"should_bypass_github": route != "github", "is_p2p_only": route == "p2p", "why": why}
        print_json({"schema": "coterie.p2p-tags/1", "tags": [*tags, *more], **told})
    else:
        runs = {"p2p": "peer to peer", "github": "on GitHub", "either": "peer to peer or on GitHub"}
        give(f"{runs[route]}: {why}")


@p2p_workflow.command("clock", epilog="Example:  coterie p2p-workflow clock --json")
@daemon_options
def clock(socket: Path | None, as_json: bool) -> None:
    """Show the clock of this worker."""
    found = _scheduler(socket).merkle_clock
    if as_json:
        print_json({"schema": "coterie.p2p-clock/1", **found.to_dict()})
    else:
        counts = ", ".join(f"{peer}: {count}" for peer, count in found.vector.items())
        print_fields({"head": found.head_hash or "", "height": str(found.logical_clock), "entries": counts})


def _scheduler(socket: Path | None) -> "P2PWorkflowScheduler":
    from coterie.p2p.coordinator import state_dir
    from coterie.p2p.scheduler import P2PWorkflowScheduler

    name = os.environ.get(NAME_VARIABLE) or NAME_DEFAULT
    return P2PWorkflowScheduler(name, data_dir=state_dir(), socket=chosen_socket(socket), for_parent=True)
