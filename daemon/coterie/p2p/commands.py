"""`coterie p2p`: workflows and peers, by the commands of earlier tools."""

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import WorkflowPath, daemon_options
from coterie.cli.render.output import give, print_fields, print_json, print_table, say
from coterie_protocols.errors import NotFound, UserError

if TYPE_CHECKING:
    from coterie.p2p.coordinator import P2PWorkflowCoordinator

NAME_VARIABLE: Final = "P2P_PEER_ID"
NAME_DEFAULT: Final = "cli-peer"
STATUSES: Final = ("pending", "assigned", "in_progress", "completed", "failed", "cancelled")


class Json(click.ParamType[Any, str]):
    """A value as JSON."""

    name = "json"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Reads the text; fails with a usage error."""
        try:
            return json.loads(value)
        except ValueError as error:
            self.fail(f"{value!r} is no JSON: {error}", param, ctx)


@click.group("p2p", cls=CommandGroup)
def p2p() -> None:
    """Submit and follow workflows by the commands of earlier peer-to-peer tools.

    Where a daemon answers, its coterie runs them. P2P_PEER_ID is the name of this peer, P2P_DATA_DIR the folder that
    keeps what programs carry out by themselves.
    """


@p2p.group("workflow", cls=CommandGroup)
def workflow() -> None:
    """Submit, list and update workflows."""


@workflow.command("submit", epilog="Example:  coterie p2p workflow submit scrape.yml --priority 2")
@daemon_options
@click.argument("file", type=WorkflowPath())
@click.option("--name", help="What people call it.  [default: as the file says]")
@click.option("--priority", type=float, default=5.0, show_default=True, help="Lower is sooner; 1.0 is critical.")
@click.option("--inputs", type=Json(), default="{}", metavar="JSON", help="Its inputs: a JSON object.")
def submit(
    socket: Path | None, as_json: bool, file: Path, name: str | None, priority: float, inputs: Mapping[str, Any]
) -> None:
    """Submit the workflow FILE, and print its id."""
    if not isinstance(inputs, dict):
        raise UserError("--inputs must be a JSON object", """for example: --inputs '{"target": "prod"}'""")
    coordinator = _coordinator(socket)
    try:
        id, _ = coordinator.submit(file.absolute(), name, inputs, priority, strict=True)
    except UserError as error:
        if "--input " in error.hint:
            error.hint = """give inputs as one JSON object: --inputs '{"NAME": "VALUE"}'"""
        raise
    if as_json:
        _print_workflow(coordinator, id)
        return
    give(id)
    if why := coordinator.why_alone:
        say(f"{why}: it waits for a program that carries it out, or submit it again after `coterie up`")


@workflow.command("assign", epilog="Example:  coterie p2p workflow assign --json")
@daemon_options
def assign(socket: Path | None, as_json: bool) -> None:
    """Print the workflows that were assigned since the last time. It happens by itself."""
    assigned = _coordinator(socket).assign_workflows()
    if as_json:
        print_json({"schema": "coterie.p2p-assigned/1", "count": len(assigned), "assigned": assigned})
    for id in () if as_json else assigned:
        give(id)


@workflow.command("status", epilog="Example:  coterie p2p workflow status ID")
@daemon_options
@click.argument("id")
def status(socket: Path | None, as_json: bool, id: str) -> None:
    """Show one workflow."""
    coordinator = _coordinator(socket)
    found = _print_workflow(coordinator, id) if as_json else _known(coordinator, id)
    if not as_json:
        print_fields({name: _time(value) if name.endswith("_at") else shown(value) for name, value in found.items()})


@workflow.command("list", epilog="Example:  coterie p2p workflow list --status failed")
@daemon_options
@click.option("--status", type=click.Choice(STATUSES), help="Only those with this status.")
@click.option("--peer-id", metavar="NAME", help="Only those of this peer.")
def list_(socket: Path | None, as_json: bool, status: str | None, peer_id: str | None) -> None:
    """List workflows, the oldest first."""
    found = _coordinator(socket).list_workflows(status, peer_id)
    if as_json:
        print_json({"schema": "coterie.p2p-workflows/1", "count": len(found), "workflows": found})
        return
    columns = ("workflow_id", "status", "priority", "assigned_peer", "name")
    print_table(
        [name.replace("_", " ") for name in columns], [[shown(each[name]) for name in columns] for each in found]
    )


@workflow.command("update", epilog="""Example:  coterie p2p workflow update ID completed --result '{"items": 3}'""")
@daemon_options
@click.argument("id")
@click.argument("status", type=click.Choice(STATUSES))
@click.option("--result", type=Json(), metavar="JSON", help="What came of it.")
@click.option("--error", help="What went wrong.")
def update(socket: Path | None, as_json: bool, id: str, status: str, result: Any, error: str | None) -> None:
    """Say how far a program is with a workflow that it carries out.

    Of what the coterie runs by itself the result is kept, and `cancelled` ends it; its status is that of the run.
    """
    coordinator = _coordinator(socket)
    found = _known(coordinator, id)
    if not coordinator.update_workflow_status(id, status, result, error):
        raise UserError(f"{id} has ended already: it is {found['status']}", "submit it again to run it again")
    if as_json:
        _print_workflow(coordinator, id)
    else:
        say(f"{id} is {_known(coordinator, id)['status']}")


@p2p.group("peer", cls=CommandGroup)
def peer() -> None:
    """List the members of the coterie, and note names of others."""


@peer.command("add", epilog="Example:  coterie p2p peer add laptop")
@daemon_options
@click.argument("name")
def add(socket: Path | None, as_json: bool, name: str) -> None:
    """Note a peer's NAME, and say how that machine becomes a member."""
    advice = _coordinator(socket).peers.add(name)
    if as_json:
        print_json({"schema": "coterie.p2p-peer/1", "peer_id": name, "member": not advice})
    else:
        say(advice or f"{name} is a member")


@peer.command("remove", epilog="Example:  coterie p2p peer remove laptop")
@daemon_options
@click.argument("name")
def remove(socket: Path | None, as_json: bool, name: str) -> None:
    """Forget a NAME that was added. Members stay members."""
    coordinator = _coordinator(socket)
    if not coordinator.remove_peer(name):
        if name in coordinator.peer_list:
            raise UserError(f"{name} is a member, and stays one", "it gets no work while its daemon is stopped")
        raise NotFound(f"no peer {name!r}", "see them: coterie p2p peer list")
    if as_json:
        print_json({"schema": "coterie.p2p-peer/1", "peer_id": name, "member": False})


@peer.command("list", epilog="Example:  coterie p2p peer list")
@daemon_options
def peers(socket: Path | None, as_json: bool) -> None:
    """List all peers, this one first."""
    names = _coordinator(socket).peer_list
    if as_json:
        print_json({"schema": "coterie.p2p-peers/1", "count": len(names), "peers": names})
    for name in () if as_json else names:
        give(name)


@p2p.command("stats", epilog="Example:  coterie p2p stats --json")
@daemon_options
def stats(socket: Path | None, as_json: bool) -> None:
    """Count workflows and peers."""
    found = _coordinator(socket).get_stats()
    if as_json:
        print_json({"schema": "coterie.p2p-stats/1", **found})
    else:
        print_fields({name.replace("_", " "): shown(value) for name, value in found.items()})


def _coordinator(socket: Path | None) -> "P2PWorkflowCoordinator":
    from coterie.p2p.coordinator import P2PWorkflowCoordinator

    name = os.environ.get(NAME_VARIABLE) or NAME_DEFAULT
    return P2PWorkflowCoordinator(name, socket=chosen_socket(socket), for_parent=True)


def chosen_socket(socket: Path | None) -> Path | None:
    """The socket of a command's `--socket`, else that before the subcommand."""
    chosen: Path | None = socket or click.get_current_context().find_root().params.get("socket")
    return chosen


def _known(coordinator: "P2PWorkflowCoordinator", id: str) -> dict[str, Any]:
    found = coordinator.get_workflow_status(id)
    if found is None:
        raise NotFound(f"no workflow {id!r}", "see them: coterie p2p workflow list")
    return found


def _print_workflow(coordinator: "P2PWorkflowCoordinator", id: str) -> dict[str, Any]:
    found = _known(coordinator, id)
    print_json({"schema": "coterie.p2p-workflow/1", **found})
    return found


def _time(seconds: float | None) -> str:
    from coterie.system.wall_clock import rfc3339

    return "" if seconds is None else rfc3339(int(seconds * 1000))


def shown(value: object) -> str:
    """A value for people: nothing for None, and words as they are."""
    if value is None or value == {} or value == []:
        return ""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
