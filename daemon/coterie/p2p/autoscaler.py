"""`coterie github autoscaler`: compatibility command that combines `coterie github runners` with worker tasks."""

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
    help="Interval between polls for tagged workflows. Queued GitHub jobs are detected immediately.",
)
@click.option("--max-runners", type=click.IntRange(1, RUNNERS_MAX), metavar="N", help="[default: one per CPU]")
@click.option("--no-p2p", is_flag=True, help="Do not poll for tagged workflows or reserve runners for them.")
@click.option("--label", default="coterie", show_default=True, help="Runner label for jobs to use in runs-on.")
@runner_dir_option
@click.option("--since-days", type=int, hidden=True, help="Ignored; pending jobs are read from the queue.")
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
    """Run queued GitHub jobs on this machine and submit tagged workflows to workers, until Ctrl-C.

    Up to half of the runners are reserved while worker tasks are pending. See `coterie github runners` for more
    options.
    """
    from coterie.forge.runners.places import LentRunners
    from coterie.local.lending import Telling, lend_here

    del since_days
    service, client = discovery_service(socket, owner, interval), client_of(socket)
    slots = max_runners or os.cpu_count() or 1
    runners = LentRunners(owner or service.own_name(), label, slots, shares=not no_p2p)

    def count_pending() -> int:
        """Count the local jobs and tasks that compete with GitHub's queue for runners."""
        return jobs_of_daemon(client) + int(service.scheduler.get_status()["pending_tasks"])

    def print_report(report: "KeeperReport") -> None:
        tasks = service.scheduler.get_status()
        if as_json:
            print_json({"schema": "coterie.p2p-autoscaler/1", "queue": asdict(report), "tasks": tasks})
        else:
            say(round_of(report, tasks, slots, no_p2p))

    program = runner_dir and runner_dir.resolve()
    with _looking(None if no_p2p else service):
        lend_here(
            runners, program, slots, count_pending, Telling(print_runner if as_json else say_runner, print_report)
        )


def round_of(report: "KeeperReport", tasks: dict[str, Any], slots: int, no_p2p: bool) -> str:
    """Format a one-line summary of the pending work and runner allocation for GitHub and for workers."""
    if report.problem or not report.listening:
        return f"GitHub: {report.problem or 'connecting to the job queue'}"
    queue = f"GitHub: {report.demand} jobs, {report.running} running, {report.capacity} runners"
    if no_p2p:
        return queue
    counts = f"{tasks['pending_tasks']} pending, {tasks['assigned_tasks']} assigned"
    return f"{queue}; peer to peer: {counts}, {slots - report.capacity} runners"


@contextmanager
def _looking(service: "P2PWorkflowDiscoveryService | None") -> Generator[None]:
    """Poll for tagged workflows in a background thread for the duration of the context."""
    if service is None:
        yield
        return
    thread = threading.Thread(target=_look, args=(service,), daemon=True)
    thread.start()
    try:
        yield
    finally:
        service.stop()
        thread.join(STOP_S_MAX)


def _look(service: "P2PWorkflowDiscoveryService") -> None:
    """Poll until the service is stopped, printing a repeated error only once."""
    last_problem = [""]

    def report_problem(stats: dict[str, Any]) -> None:
        if stats["problem"] and stats["problem"] != last_problem[0]:
            say(f"tagged workflows: {stats['problem']}")
        last_problem[0] = stats["problem"]

    try:
        service.start(report_problem)
    except UserError as error:
        say(f"cannot poll for tagged workflows: {error.message}")
