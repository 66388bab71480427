"""`coterie github autoscaler`: compatibility command that combines `coterie github runners` with worker tasks."""

import os
import threading
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from coterie.cli.forge.runners import (
    RUNNERS_MAX,
    count_daemon_jobs,
    print_runner_json,
    print_runner_text,
    runner_dir_option,
)
from coterie.cli.options import get_client, json_option
from coterie.cli.render.output import print_json, print_message
from coterie.p2p.github_commands import INTERVAL_S_MIN, create_discovery_service, owner_option, socket_option
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.forge.runners.autoscaler import AutoscalerStatus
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
    """Run queued GitHub jobs on this machine and tagged workflows in the coterie, until Ctrl-C.

    Up to half of the runners are reserved while worker tasks are pending. See `coterie github runners` for more
    options.
    """
    from coterie.forge.runners.scopes import RunnerConfig
    from coterie.local.runner_host import RunnerCallbacks, host_runners

    del since_days
    service, client = create_discovery_service(socket, owner, interval), get_client(socket)
    slots = max_runners or os.cpu_count() or 1
    runners = RunnerConfig(owner or service.own_name(), label, slots, shares_slots=not no_p2p)

    def count_pending() -> int:
        """Count the local jobs and tasks that compete with GitHub's queue for runners."""
        return count_daemon_jobs(client) + count_runnable_tasks(service.scheduler.get_status(), len(service.denied))

    def print_report(report: "AutoscalerStatus") -> None:
        tasks = service.scheduler.get_status()
        if as_json:
            print_json({"schema": "coterie.p2p-autoscaler/1", "queue": asdict(report), "tasks": tasks})
        else:
            print_message(format_report(report, tasks, slots, no_p2p))

    program = runner_dir and runner_dir.resolve()
    with _poll_in_background(None if no_p2p else service):
        host_runners(
            runners,
            program,
            slots,
            count_pending,
            RunnerCallbacks(print_runner_json if as_json else print_runner_text, print_report),
        )


def count_runnable_tasks(tasks: dict[str, Any], denied: int) -> int:
    """Count the pending tasks. Workflows that the policy denies count only while a worker is there to take them."""
    return max(0, int(tasks["pending_tasks"]) - (0 if tasks["assigned_tasks"] else denied))


def format_report(report: "AutoscalerStatus", tasks: dict[str, Any], slots: int, no_p2p: bool) -> str:
    """Format a one-line summary of the pending work and runner allocation for GitHub and for workers."""
    if report.problem or not report.listening:
        return f"GitHub: {report.problem or 'connecting to the job queue'}"
    queue = f"GitHub: {report.demand} jobs, {report.running} running, {report.capacity} runners"
    if no_p2p:
        return queue
    counts = f"{tasks['pending_tasks']} pending, {tasks['assigned_tasks']} assigned"
    return f"{queue}; peer to peer: {counts}, {slots - report.capacity} runners"


@contextmanager
def _poll_in_background(service: "P2PWorkflowDiscoveryService | None") -> Generator[None]:
    """Poll for tagged workflows in a background thread for the duration of the context."""
    if service is None:
        yield
        return
    thread = threading.Thread(target=_poll_workflows, args=(service,), daemon=True)
    thread.start()
    try:
        yield
    finally:
        service.stop()
        thread.join(STOP_S_MAX)


def _poll_workflows(service: "P2PWorkflowDiscoveryService") -> None:
    """Poll until the service is stopped, printing a repeated error only once."""
    last_problem = [""]

    def report_problem(stats: dict[str, Any]) -> None:
        if stats["problem"] and stats["problem"] != last_problem[0]:
            print_message(f"tagged workflows: {stats['problem']}")
        last_problem[0] = stats["problem"]

    try:
        service.start(report_problem)
    except UserError as error:
        print_message(f"cannot poll for tagged workflows: {error.message}")
