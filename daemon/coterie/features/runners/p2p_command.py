"""`coterie github autoscaler`: compatibility command that combines `coterie github runners` with worker tasks."""

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from coterie.cli.options import json_option, single_option
from coterie.cli.render.output import print_json, print_message
from coterie.features.runners.command import (
    RUNNERS_MAX,
    print_runner_json,
    print_runner_text,
    runner_dir_option,
)
from coterie.p2p.github_commands import INTERVAL_S_MIN, owner_option, socket_option
from coterie.p2p.worker_commands import create_scheduler

if TYPE_CHECKING:
    from coterie.features.runners.autoscaler import AutoscalerStatus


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
@single_option("--label", default="coterie", show_default=True, help="Runner label for jobs to use in runs-on.")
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
    from coterie.app.log import configure_log
    from coterie.features.runners.p2p_autoscaler import GitHubRunnerAutoscaler

    del since_days
    scheduler = create_scheduler(socket)
    scaler = GitHubRunnerAutoscaler(
        owner, interval, max_runners, not no_p2p, label=label, runner_dir=runner_dir, scheduler=scheduler
    )

    def print_report(report: "AutoscalerStatus") -> None:
        tasks = scheduler.get_status()
        if as_json:
            print_json({"schema": "coterie.p2p-autoscaler/1", "queue": asdict(report), "tasks": tasks})
        else:
            print_message(format_report(report, tasks, scaler.max_runners, no_p2p))

    configure_log("error", "auto")  # progress is reported through the callbacks
    scaler.start(print_report, print_runner_json if as_json else print_runner_text)


def format_report(report: "AutoscalerStatus", tasks: dict[str, Any], slots: int, no_p2p: bool) -> str:
    """Format a one-line summary of the pending work and runner allocation for GitHub and for workers."""
    if report.problem or not report.listening:
        return f"GitHub: {report.problem or 'connecting to the job queue'}"
    queue = f"GitHub: {report.demand} jobs, {report.running} running, {report.capacity} runners"
    if no_p2p:
        return queue
    counts = f"{tasks['pending_tasks']} pending, {tasks['assigned_tasks']} assigned"
    return f"{queue}; peer to peer: {counts}, {slots - report.capacity} runners"
