"""`coterie p2p`: compatibility commands for workflows and peers."""

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import WorkflowPath, daemon_options, single_option
from coterie.cli.render.output import print_fields, print_json, print_message, print_raw, print_table
from coterie_protocols.errors import NotFound, UserError

if TYPE_CHECKING:
    from coterie.p2p.coordinator import P2PWorkflowCoordinator

NAME_VARIABLE: Final = "P2P_PEER_ID"
NAME_DEFAULT: Final = "cli-peer"
STATUSES: Final = ("pending", "assigned", "in_progress", "completed", "failed", "cancelled")


class JsonParamType(click.ParamType[Any, str]):
    """A command-line parameter in JSON format."""

    name = "json"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse the value, failing with a usage error if it is invalid."""
        try:
            return json.loads(value)
        except ValueError as error:
            self.fail(f"{value!r} is not valid JSON: {error}", param, ctx)


@click.group("p2p", cls=CommandGroup)
def p2p() -> None:
    """Submit and track workflows with the commands of earlier peer-to-peer tools.

    If a daemon is running, its coterie runs the workflows. P2P_PEER_ID sets this machine's name. P2P_DATA_DIR sets the
    state directory for workflows that client programs execute themselves.
    """


@p2p.group("workflow", cls=CommandGroup)
def workflow() -> None:
    """Submit, list and update workflows."""


@workflow.command("submit", epilog="Example:  coterie p2p workflow submit scrape.yml --priority 2")
@daemon_options
@click.argument("file", type=WorkflowPath())
@click.option("--name", help="Display name.  [default: the name in the file]")
@click.option("--priority", type=float, default=5.0, show_default=True, help="Lower runs first; 1.0 is critical.")
@click.option("--inputs", type=JsonParamType(), default="{}", metavar="JSON", help="Workflow inputs as a JSON object.")
def submit(
    socket: Path | None, as_json: bool, file: Path, name: str | None, priority: float, inputs: Mapping[str, Any]
) -> None:
    """Submit the workflow FILE and print its ID."""
    if not isinstance(inputs, dict):
        raise UserError("--inputs must be a JSON object", """for example: --inputs '{"target": "prod"}'""")
    coordinator = _create_coordinator(socket)
    try:
        id, warning = coordinator.submit(file.absolute(), name, inputs, priority, strict=True)
    except UserError as error:
        if "--input " in error.hint:
            error.hint = """pass inputs as one JSON object: --inputs '{"NAME": "VALUE"}'"""
        raise
    if warning:
        print_message(warning)
    if as_json:
        _print_workflow(coordinator, id)
        return
    print_raw(id)
    if reason := coordinator.why_alone:
        print_message(
            f"{reason}: the workflow is queued for a client program; run `coterie up` and resubmit to use a coterie"
        )


@workflow.command("assign", epilog="Example:  coterie p2p workflow assign --json")
@daemon_options
def assign(socket: Path | None, as_json: bool) -> None:
    """Print the workflows assigned since the last call. Assignment is automatic."""
    assigned = _create_coordinator(socket).assign_workflows()
    if as_json:
        print_json({"schema": "coterie.p2p-assigned/1", "count": len(assigned), "assigned": assigned})
    for id in () if as_json else assigned:
        print_raw(id)


@workflow.command("status", epilog="Example:  coterie p2p workflow status ID")
@daemon_options
@click.argument("id")
def status(socket: Path | None, as_json: bool, id: str) -> None:
    """Show one workflow."""
    coordinator = _create_coordinator(socket)
    details = _print_workflow(coordinator, id) if as_json else _require_workflow(coordinator, id)
    if not as_json:
        print_fields(
            {
                name: _format_time(value) if name.endswith("_at") else format_value(value)
                for name, value in details.items()
            }
        )


@workflow.command("list", epilog="Example:  coterie p2p workflow list --status failed")
@daemon_options
@single_option("--status", type=click.Choice(STATUSES), help="Filter by status.")
@single_option("--peer-id", metavar="NAME", help="Filter by assigned machine.")
def list_(socket: Path | None, as_json: bool, status: str | None, peer_id: str | None) -> None:
    """List workflows, oldest first."""
    workflows = _create_coordinator(socket).list_workflows(status, peer_id)
    if as_json:
        print_json({"schema": "coterie.p2p-workflows/1", "count": len(workflows), "workflows": workflows})
        return
    columns = ("workflow_id", "status", "priority", "assigned_peer", "name")
    print_table(
        [name.replace("_", " ") for name in columns],
        [[format_value(entry[name]) for name in columns] for entry in workflows],
    )


@workflow.command("update", epilog="""Example:  coterie p2p workflow update ID completed --result '{"items": 3}'""")
@daemon_options
@click.argument("id")
@click.argument("status", type=click.Choice(STATUSES))
@click.option("--result", type=JsonParamType(), metavar="JSON", help="Result of the workflow.")
@click.option("--error", help="Error message.")
def update(socket: Path | None, as_json: bool, id: str, status: str, result: Any, error: str | None) -> None:
    """Update the status of a workflow that a client program executes.

    A workflow that the coterie runs always has the status of its run: the result is recorded, and `cancelled` cancels
    the run.
    """
    coordinator = _create_coordinator(socket)
    details = _require_workflow(coordinator, id)
    if not coordinator.update_workflow_status(id, status, result, error):
        raise UserError(
            f"{id} has already finished with status {details['status']}", "resubmit the workflow to run it again"
        )
    if as_json:
        _print_workflow(coordinator, id)
        return
    from coterie.p2p.workflows import parse_status

    current = _require_workflow(coordinator, id)["status"]
    if parse_status(current) == parse_status(status):
        print_message(f"{id} is {current}")
    else:
        print_message(f"{id} is {current}, not {status}: the coterie runs it, so its run decides its status")


@p2p.group("peer", cls=CommandGroup)
def peer() -> None:
    """List the coterie's machines and record the names of others."""


@peer.command("add", epilog="Example:  coterie p2p peer add laptop")
@daemon_options
@click.argument("name")
def add(socket: Path | None, as_json: bool, name: str) -> None:
    """Record the machine NAME and print how to add it to the coterie."""
    advice = _create_coordinator(socket).peers.add(name)
    if as_json:
        print_json({"schema": "coterie.p2p-peer/1", "peer_id": name, "member": not advice})
    else:
        print_message(advice or f"{name} is a member")


@peer.command("remove", epilog="Example:  coterie p2p peer remove laptop")
@daemon_options
@click.argument("name")
def remove(socket: Path | None, as_json: bool, name: str) -> None:
    """Remove a NAME recorded with `add`. Membership is not affected."""
    coordinator = _create_coordinator(socket)
    if not coordinator.remove_peer(name):
        if name in coordinator.peer_list:
            raise UserError(
                f"cannot remove {name}: it is a member of the coterie", "stop its daemon to keep it from receiving work"
            )
        raise NotFound(f"machine {name!r} not found", "list machines with `coterie p2p peer list`")
    if as_json:
        print_json({"schema": "coterie.p2p-peer/1", "peer_id": name, "member": False})


@peer.command("list", epilog="Example:  coterie p2p peer list")
@daemon_options
def peers(socket: Path | None, as_json: bool) -> None:
    """List all machines, this one first."""
    names = _create_coordinator(socket).peer_list
    if as_json:
        print_json({"schema": "coterie.p2p-peers/1", "count": len(names), "peers": names})
    for name in () if as_json else names:
        print_raw(name)


@p2p.command("stats", epilog="Example:  coterie p2p stats --json")
@daemon_options
def stats(socket: Path | None, as_json: bool) -> None:
    """Show workflow and machine counts."""
    counts = _create_coordinator(socket).get_stats()
    if as_json:
        print_json({"schema": "coterie.p2p-stats/1", **counts})
    else:
        print_fields({name.replace("_", " "): format_value(value) for name, value in counts.items()})


def _create_coordinator(socket: Path | None) -> "P2PWorkflowCoordinator":
    from coterie.p2p.coordinator import P2PWorkflowCoordinator

    name = os.environ.get(NAME_VARIABLE) or NAME_DEFAULT
    return P2PWorkflowCoordinator(name, socket=resolve_socket(socket), for_parent=True)


def resolve_socket(socket: Path | None) -> Path | None:
    """Return the subcommand's `--socket`, falling back to the global option."""
    path: Path | None = socket or click.get_current_context().find_root().params.get("socket")
    return path


def _require_workflow(coordinator: "P2PWorkflowCoordinator", id: str) -> dict[str, Any]:
    details = coordinator.get_workflow_status(id)
    if details is None:
        raise NotFound(f"workflow {id!r} not found", "list workflows with `coterie p2p workflow list`")
    return details


def _print_workflow(coordinator: "P2PWorkflowCoordinator", id: str) -> dict[str, Any]:
    details = _require_workflow(coordinator, id)
    print_json({"schema": "coterie.p2p-workflow/1", **details})
    return details


def _format_time(seconds: float | None) -> str:
    from coterie.system.wall_clock import format_rfc3339

    return "" if seconds is None else format_rfc3339(int(seconds * 1000))


def format_value(value: object) -> str:
    """Format a value for display: strings unchanged, None and empty containers as "", anything else as JSON."""
    if value is None or value == {} or value == []:
        return ""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
