"""`coterie status`."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from coterie.cli.options import client_of, daemon_options, optional_run
from coterie.cli.render.formatting import NEWEST_RUNS, count, duration, short_digest, short_run
from coterie.cli.render.output import folded, paint, print_fields, print_json, show
from coterie.cli.render.terminal_text import one_line
from coterie.formats.documents import IsolationDocument, KeptDocument, StatusDocument

MEMBERS_SHOWN_MAX = 5
ORDER = ("running", "queued", "success", "failure", "cancelled")


@click.command("status", epilog="Example:  coterie status --json")
@daemon_options
@optional_run
@click.option("--all", "everything", is_flag=True, help="With RUN, show all steps.")
@click.pass_context
def status(context: click.Context, /, socket: Path | None, as_json: bool, run: str | None, everything: bool) -> None:
    """Show the status of the daemon.

    With RUN, show that run instead, like `coterie workflow status`.
    """
    if run is not None:
        from coterie.cli.workflow.status import status as status_of_run

        context.invoke(status_of_run, socket=socket, as_json=as_json, run=run, everything=everything)
        return
    client = client_of(socket)
    document = client.status()
    if as_json:
        print_json(document)
    else:
        _show(document, client.network()["verdict"]["how"])


def _show(status: StatusDocument, network: str) -> None:
    is_only_member = status["members"] == 1
    connections = (
        "no other members"
        if is_only_member
        else f"{status['connected']} of {status['members'] - 1} other members connected"
    )
    free = f"{status['free']} of {count(status['slots'], 'slot')} free"
    show(folded(f"{paint('●', 'green')} {paint(status['name'], 'bold')} is up: {connections}, {free}", 2))
    print_fields(
        {
            "coterie": f"{status['coterie_name']}  {paint(status['coterie'], 'dim')}",
            "draining": "not accepting new work until `coterie peer drain --end`" if status.get("draining") else "",
            "duplicate key": one_line(status.get("twin", "")),
            "peer": status["peer"],
            "roles": ", ".join(status["roles"]),
            "labels": ", ".join(status["labels"]),
            "addresses": "  ".join(status["addresses"]),
            "network": network,
            "clock": f"{count(status['events'], 'event')}, digest {short_digest(status['digest'])}",
            "runs": _runs(status["runs"]) or "none yet",
            "history": NEWEST_RUNS if status.get("is_excerpt") else "",
            "tasks": _runs(status.get("tasks", {})),
            "workers": f"{status['workers']} local" if status.get("workers") else "",
            "singleton tasks": ", ".join(status.get("duties", ())),
            "dashboard": status.get("dashboard", ""),
            **_isolation(status.get("isolation")),
            "to approve": ", ".join(f"coterie approve {short_run(run)}" for run in status.get("approvals", ())),
            "running": ", ".join(_task(task) for task in status["running"]),
            "stored for": _kept(status.get("kept_for", ()), status.get("kept_bytes_max", 0)),
            "old files": _found(status.get("found_bytes", 0)),
            "old runs": _old_runs(status.get("old_runs", "")),
            "update": "; ".join(map(one_line, status.get("outdated", ()))),
            "data": status["data_dir"],
            "process": f"{status['pid']}, up {duration(status['uptime_s'])}, version {status['version']}",
        }
    )


def _isolation(isolation: IsolationDocument | None) -> dict[str, str]:
    if isolation is None:  # older daemons do not report it
        return {}
    if not isolation["problem"]:
        return {"isolation": isolation["level"]}
    return {"isolation": f"{isolation['level']}: {isolation['problem']}", "fix": isolation["remedy"]}


def _kept(members: Sequence[KeptDocument], bytes_max: int) -> str:
    """Format the disk space that each other member uses on this machine, and the quota."""
    if not members:
        return ""
    from coterie.sandbox.processes.limits import size_text

    shown = [f"{one_line(member['name'])} {size_text(member['size_bytes'])}" for member in members[:MEMBERS_SHOWN_MAX]]
    overflow = [f"{len(members) - MEMBERS_SHOWN_MAX} more"] if len(members) > MEMBERS_SHOWN_MAX else []
    return f"{', '.join([*shown, *overflow])} (limit: {size_text(bytes_max)} each)"


def _found(size: int) -> str:
    """Describe the files left by an earlier version, and how to let them expire."""
    if not size:
        return ""
    from coterie.sandbox.processes.limits import size_text

    return f"{size_text(size)} from earlier runs is not subject to retention yet: coterie disk free"


def _old_runs(blocker: str) -> str:
    return f"pruning is blocked: {one_line(blocker)}" if blocker else ""


def _runs(counts: dict[str, Any]) -> str:
    statuses = [name for name in ORDER if counts.get(name)]
    return ", ".join(f"{counts[name]} {name}" for name in statuses)


def _task(task: str) -> str:
    run, slash, job = task.partition("/")
    return f"{short_run(run)}{slash}{job}"
