"""`coterie github autoscaler`: `coterie github runners` by the command of earlier tools, beside tasks for workers."""

import os
import threading
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from coterie.cli.forge.runners import RUNNERS_MAX, jobs_of_daemon, print_runner, runner_dir_option, say_runner
from coterie.cli.options import client_of, json_option
from coterie.cli.render.output import print_json, say
from coterie.p2p.github_commands import INTERVAL_S_MIN, discovery_service, owner_option, socket_option
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.forge.runners.keeper import KeeperReport
    from coterie.p2p.discovery import P2PWorkflowDiscoveryService

STOP_S_MAX = 30.0


@click.command("autoscaler", epilog="Example:  coterie github autoscaler --owner acme --max-runners 8")
@socket_option
@json_option
@owner_option
@click.option(
    "--interval",
    type=click.IntRange(INTERVAL_S_MIN),
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="The time between two looks for tagged workflows. Jobs of the queue are heard of at once.",
)
@click.option("--max-runners", type=click.IntRange(1, RUNNERS_MAX), metavar="N", help="[default: one a CPU]")
@click.option("--no-p2p", is_flag=True, help="Look for no tagged workflows, and keep no runners for them.")
@click.option("--label", default="coterie", show_default=True, help="The label that jobs name in runs-on.")
@runner_dir_option
@click.option("--since-days", type=int, hidden=True, help="Has no effect: the queue tells which jobs wait.")
def autoscaler(
    socket: Path | None,
    as_json: bool,
    owner: str | None,
    interval: int,
    max_runners: int | None,
    no_p2p: bool,
    label: str,
    runner_dir: Path | None,
    since_days: int | None,
) -> None:
    """Run jobs that wait at GitHub here, and hand tagged workflows to workers, until Ctrl-C.

    While tasks for workers wait, they keep up to half of the runners free. `coterie github runners` has more options.
    """
    from coterie.forge.runners.places import LentRunners
    from coterie.local.lending import Telling, lend_here

    del since_days
    service, client = discovery_service(socket, owner, interval), client_of(socket)
    slots = max_runners or os.cpu_count() or 1
    lent = LentRunners(owner or service.own_name(), label, slots, shares=not no_p2p)

    def waiting() -> int:
        """Tells what is to run here beside the jobs of the queue."""
        return jobs_of_daemon(client) + int(service.scheduler.get_status()["pending_tasks"])

    def tell(report: "KeeperReport") -> None:
        tasks = service.scheduler.get_status()
        if as_json:
            print_json({"schema": "coterie.p2p-autoscaler/1", "queue": asdict(report), "tasks": tasks})
        else:
            say(round_of(report, tasks, slots, no_p2p))

    program = runner_dir and runner_dir.resolve()
    with _looking(None if no_p2p else service):
        lend_here(lent, program, slots, waiting, Telling(print_runner if as_json else say_runner, tell))


def round_of(report: "KeeperReport", tasks: dict[str, Any], slots: int, no_p2p: bool) -> str:
    """One line about both sides: what waits, and how many runners each may have."""
    if report.problem or not report.listening:
        return f"GitHub: {report.problem or 'asking for the queue'}"
    queue = f"GitHub: {report.demand} jobs, {report.running} running, {report.capacity} runners"
    if no_p2p:
        return queue
    counts = f"{tasks['pending_tasks']} pending, {tasks['assigned_tasks']} assigned"
    return f"{queue}; peer to peer: {counts}, {slots - report.capacity} runners"


@contextmanager
def _looking(service: "P2PWorkflowDiscoveryService | None") -> Generator[None]:
    """Looks for tagged workflows in a thread of its own while the block runs."""
    if service is None:
        yield
        return
    looking = threading.Thread(target=_look, args=(service,), daemon=True)
    looking.start()
    try:
        yield
    finally:
        service.stop()
        looking.join(STOP_S_MAX)


def _look(service: "P2PWorkflowDiscoveryService") -> None:
    """Looks until the service is stopped; tells each problem once."""
    told = [""]

    def tell(stats: dict[str, Any]) -> None:
        if stats["problem"] and stats["problem"] != told[0]:
            say(f"tagged workflows: {stats['problem']}")
        told[0] = stats["problem"]

    try:
        service.start(tell)
    except UserError as error:
        say(f"no look for tagged workflows: {error.message}")
