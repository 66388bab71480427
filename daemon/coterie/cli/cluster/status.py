"""`coterie status`."""

import re
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from coterie.cli.options import (
    daemon_options,
    get_client,
    log_failed_option,
    optional_run_argument,
    reject_options,
    web_option,
)
from coterie.cli.render.formatting import PARTIAL_HISTORY, format_count, format_duration, shorten_digest, shorten_run_id
from coterie.cli.render.output import colorize, print_fields, print_json, print_text, wrap_to_terminal
from coterie.cli.render.terminal_text import flatten_line
from coterie.formats.documents import IsolationDocument, KeptDocument, StatusDocument
from coterie.formats.humanize import format_binary_size, format_names

MEMBERS_SHOWN_MAX = 5
STATUS_ORDER = ("running", "queued", "success", "failure", "cancelled")


@click.command("status", epilog="Example:  coterie status --json")
@daemon_options
@optional_run_argument
@click.option("--all", "everything", is_flag=True, help="With RUN, show all steps.")
@log_failed_option
@web_option
@click.pass_context
def status(context: click.Context, /, socket: Path | None, as_json: bool, run: str | None, **options: bool) -> None:
    """Show the status of the daemon.

    With RUN, show that run instead, like `coterie workflow status`.
    """
    if run is not None:
        from coterie.cli.runs.status import status as status_of_run

        context.invoke(status_of_run, socket=socket, as_json=as_json, run=run, **options)
        return
    reject_options([name for name in ("log_failed", "web") if options[name]], "a RUN")
    client = get_client(socket)
    document = client.status()
    if as_json:
        print_json(document)
    else:
        _print_status(document, client.network()["verdict"]["how"])


def _print_status(status: StatusDocument, network: str) -> None:
    other_count = status["members"] - 1 - status["vanished"]
    is_only_member = other_count == 0
    connections = (
        "no other machines" if is_only_member else f"{status['connected']} of {other_count} other machines connected"
    )
    free = f"{status['free']} of {format_count(status['slots'], 'slot')} free"
    print_text(
        wrap_to_terminal(f"{colorize('●', 'green')} {colorize(status['name'], 'bold')} is up: {connections}, {free}", 2)
    )
    print_fields(
        {
            "coterie": f"{status['coterie_name']}  {colorize(status['coterie'], 'dim')}",
            "draining": "not accepting new work until `coterie peer drain --end`" if status["draining"] else "",
            "paused": f"not accepting new jobs: {status['paused']}" if status["paused"] else "",
            "duplicate key": flatten_line(status["twin"]),
            "peer ID": status["peer"],
            "roles": ", ".join(status["roles"]),
            "labels": ", ".join(status["labels"]),
            "addresses": "  ".join(status["addresses"]),
            "network": network,
            "clock": f"{format_count(status['events'], 'event')}, digest {shorten_digest(status['digest'])}",
            "runs": _format_run_counts(status["runs"]) or "none yet",
            "history": PARTIAL_HISTORY if status["is_excerpt"] else "",
            "tasks": _format_counts(status["tasks"]),
            "workers": f"{status['workers']} local" if status["workers"] else "",
            "singleton tasks": _format_singleton_tasks(status["duties"]),
            "dashboard": status["dashboard"],
            **_format_isolation(status["isolation"]),
            "to approve": ", ".join(f"coterie approve {shorten_run_id(run)}" for run in status["approvals"]),
            "paused jobs": flatten_line(", ".join(pause["command"] for pause in status["pauses"])),
            "running": ", ".join(_format_task(task) for task in status["running"]),
            "stored for": _format_member_usage(status["kept_for"], status["kept_bytes_max"]),
            "old files": _format_old_files(status["found_bytes"]),
            "old runs": _format_pruning_blocker(status["old_runs"]),
            "voters": _format_voters(status),
            "recovery": _format_recovery(status),
            "update": "; ".join(map(flatten_line, status["outdated"])),
            "data": status["data_dir"],
            "process": f"{status['pid']}, up {format_duration(status['uptime_s'])}, version {status['version']}",
        }
    )


def _format_singleton_tasks(names: Sequence[str]) -> str:
    """List the tasks. Those whose names differ only in a trailing ID are counted."""
    counts = Counter(re.sub(" [0-9a-f]{16}$", "", name) for name in names)
    return ", ".join(name if count == 1 else f"{name} ({count})" for name, count in counts.items())


def _format_voters(status: StatusDocument) -> str:
    """Name the voters, or the reason why results cannot become final."""
    if status["lacks_history"]:
        return "this machine has lost its history, and does not vote until another one resends it"
    missing = status["missing_voters"]
    problem = f"; no quorum, so results are provisional; unreachable: {format_names(missing)}" if missing else ""
    return flatten_line(", ".join(status["voters"]) + problem)


def _format_recovery(status: StatusDocument) -> str:
    if removal := status["unverified_removal"]:
        return f"{flatten_line(removal)}. It still runs jobs; for the steps, run: coterie recovery status"
    return "if they are lost, run: coterie recovery status" if status["missing_voters"] else ""


def _format_isolation(isolation: IsolationDocument | None) -> dict[str, str]:
    if isolation is None:
        return {}
    if not (warning := isolation["problem"] or isolation["loss"]):
        return {"isolation": isolation["level"]}
    return {"isolation": f"{isolation['level']}: {warning}", "fix": isolation["remedy"]}


def _format_member_usage(members: Sequence[KeptDocument], bytes_max: int) -> str:
    """Format the disk space that each other member uses on this machine, and the quota."""
    if not members:
        return ""
    shown = [
        f"{flatten_line(member['name'])} {format_binary_size(member['size_bytes'])}"
        for member in members[:MEMBERS_SHOWN_MAX]
    ]
    overflow = [f"{len(members) - MEMBERS_SHOWN_MAX} more"] if len(members) > MEMBERS_SHOWN_MAX else []
    return f"{', '.join([*shown, *overflow])} (limit: {format_binary_size(bytes_max)} each)"


def _format_old_files(size: int) -> str:
    """Describe the files left by an earlier version, and how to let them expire."""
    if not size:
        return ""
    return f"{format_binary_size(size)} from earlier runs is not subject to retention yet: coterie disk free"


def _format_pruning_blocker(blocker: str) -> str:
    return f"pruning is blocked: {flatten_line(blocker)}" if blocker else ""


def _format_run_counts(counts: dict[str, Any]) -> str:
    """Format the number of runs by status. To count skipped runs separately, the daemon would have to load them all."""
    return _format_counts(counts).replace("success", "success or skipped")


def _format_counts(counts: dict[str, Any]) -> str:
    statuses = [name for name in STATUS_ORDER if counts.get(name)]
    return ", ".join(f"{counts[name]} {name}" for name in statuses)


def _format_task(task: str) -> str:
    run, slash, job = task.partition("/")
    return f"{shorten_run_id(run)}{slash}{job}"
