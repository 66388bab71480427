"""`coterie github p2p-discover`: compatibility commands that run tagged workflows or hand them to workers."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import single_option
from coterie.cli.render.formatting import format_count
from coterie.cli.render.output import print_json, print_message
from coterie.p2p.worker_commands import create_scheduler

if TYPE_CHECKING:
    from coterie.p2p.discovery import P2PWorkflowDiscoveryService

INTERVAL_S_MIN = 10

owner_option = single_option(
    "--owner", metavar="NAME", help="Repository owner: acme or https://git.example.org/acme  [default: you]"
)
socket_option = click.option(
    "--socket", type=click.Path(path_type=Path), metavar="PATH", help="Control socket of the daemon."
)


@click.group("p2p-discover", cls=CommandGroup)
def p2p_discover() -> None:
    """Run the tagged workflows in an owner's repositories.

    Each version of a workflow runs once, if `allow` in the daemon's policy lists its repository. Other workflows
    become tasks; claim them with `coterie p2p-workflow next`. To only list workflows, use `coterie github discover`.
    """


@p2p_discover.command("once", epilog="Example:  coterie github p2p-discover once --owner acme --output-json")
@socket_option
@owner_option
@click.option("--output-json", "--json", "as_json", is_flag=True, help="Print one JSON document with stable keys.")
def once(socket: Path | None, owner: str | None, as_json: bool) -> None:
    """Poll the repositories once."""
    _print_stats(create_discovery_service(socket, owner).run_discovery_cycle(), as_json)


@p2p_discover.command("monitor", epilog="Example:  coterie github p2p-discover monitor --owner acme --interval 180")
@socket_option
@owner_option
@click.option(
    "--interval",
    type=click.IntRange(INTERVAL_S_MIN),
    default=300,
    show_default=True,
    metavar="SECONDS",
    help="Interval between polls.",
)
@click.option("--output-json", "--json", "as_json", is_flag=True, help="Print a JSON document for each poll.")
def monitor(socket: Path | None, owner: str | None, interval: int, as_json: bool) -> None:
    """Poll the repositories repeatedly, until Ctrl-C."""
    create_discovery_service(socket, owner, interval).start(lambda stats: _print_stats(stats, as_json))


def create_discovery_service(
    socket: Path | None, owner: str | None, interval: int = 300
) -> "P2PWorkflowDiscoveryService":
    """Create a discovery service that shares its scheduler with `coterie p2p-workflow`."""
    from coterie.p2p.discovery import P2PWorkflowDiscoveryService

    return P2PWorkflowDiscoveryService(owner, interval, create_scheduler(socket))


def _print_stats(stats: dict[str, Any], as_json: bool) -> None:
    if as_json:
        print_json({"schema": "coterie.p2p-discovery/1", **stats})
        return
    scheduler = stats["scheduler"]
    if stats.get("problem"):
        print_message(stats["problem"])
    summary = f"{format_count(stats['discovered'], 'workflow')} found, {stats['submitted']} new"
    if stats["started"]:
        summary += f", {format_count(stats['started'], 'run')} started"
    print_message(f"{summary}; tasks: {scheduler['pending_tasks']} pending, {scheduler['assigned_tasks']} assigned")
    if stats["denied"]:
        print_message(
            f"{format_count(stats['denied'], 'workflow')} left to your workers; "
            "to run them in the coterie, list their repositories under `allow` in the `policy` setting"
        )
