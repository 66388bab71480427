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
@click.option("--all", "everything", is_flag=True, help="With RUN: show all steps.")
@click.pass_context
def status(context: click.Context, /, socket: Path | None, as_json: bool, run: str | None, everything: bool) -> None:
    """Show this daemon on one screen; with RUN that run, as `coterie workflow status` does."""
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
    alone = status["members"] == 1
    company = "alone in its coterie" if alone else f"{status['connected']} of {status['members'] - 1} others connected"
    free = f"{status['free']} of {count(status['slots'], 'slot')} free"
    show(folded(f"{paint('●', 'green')} {paint(status['name'], 'bold')} is up: {company}, {free}", 2))
    print_fields(
        {
            "coterie": f"{status['coterie_name']}  {paint(status['coterie'], 'dim')}",
            "draining": "takes nothing new, until `coterie peer drain --end`" if status.get("draining") else "",
            "same key": one_line(status.get("twin", "")),
            "peer": status["peer"],
            "roles": ", ".join(status["roles"]),
            "labels": ", ".join(status["labels"]),
            "addresses": "  ".join(status["addresses"]),
            "network": network,
            "clock": f"{count(status['events'], 'event')}, digest {short_digest(status['digest'])}",
            "runs": _runs(status["runs"]) or "none yet",
            "history": NEWEST_RUNS if status.get("is_excerpt") else "",
            "tasks": _runs(status.get("tasks", {})),
            "workers": f"{status['workers']} here" if status.get("workers") else "",
            "duties": ", ".join(status.get("duties", ())),
            "dashboard": status.get("dashboard", ""),
            **_isolation(status.get("isolation")),
            "to approve": ", ".join(f"coterie approve {short_run(run)}" for run in status.get("approvals", ())),
            "running": ", ".join(_task(task) for task in status["running"]),
            "kept for": _kept(status.get("kept_for", ()), status.get("kept_bytes_max", 0)),
            "old files": _found(status.get("found_bytes", 0)),
            "old runs": _old_runs(status.get("old_runs", "")),
            "update": "; ".join(map(one_line, status.get("outdated", ()))),
            "data": status["data_dir"],
            "process": f"{status['pid']}, up {duration(status['uptime_s'])}, version {status['version']}",
        }
    )


def _isolation(isolation: IsolationDocument | None) -> dict[str, str]:
    if isolation is None:  # of an older daemon
        return {}
    if not isolation["problem"]:
        return {"isolation": isolation["level"]}
    return {"isolation": f"{isolation['level']}: {isolation['problem']}", "fix": isolation["remedy"]}


def _kept(members: Sequence[KeptDocument], bytes_max: int) -> str:
    """Lists the disk space of other members here, and how much each may have."""
    if not members:
        return ""
    from coterie.sandbox.processes.limits import size_text

    shown = [f"{one_line(each['name'])} {size_text(each['size_bytes'])}" for each in members[:MEMBERS_SHOWN_MAX]]
    more = [f"{len(members) - MEMBERS_SHOWN_MAX} more"] if len(members) > MEMBERS_SHOWN_MAX else []
    return f"{', '.join([*shown, *more])} (at most {size_text(bytes_max)} each)"


def _found(size: int) -> str:
    """Tells of files that an upgrade found, and what to do about them."""
    if not size:
        return ""
    from coterie.sandbox.processes.limits import size_text

    return f"{size_text(size)} of earlier runs stay until you decide: coterie disk free"


def _old_runs(held_up_by: str) -> str:
    """Tells why old runs do not leave the clock."""
    return f"they stay in the clock: {one_line(held_up_by)}" if held_up_by else ""


def _runs(counts: dict[str, Any]) -> str:
    known = [name for name in ORDER if counts.get(name)]
    return ", ".join(f"{counts[name]} {name}" for name in known)


def _task(task: str) -> str:
    run, slash, job = task.partition("/")
    return f"{short_run(run)}{slash}{job}"
