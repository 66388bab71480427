"""`coterie top`: machines, running jobs and the queue. Live in a terminal, otherwise printed once."""

import os
import sys
from pathlib import Path

import click

from coterie.cli.cluster.member_tables import MEMBER_STATE_COLORS, format_member_state
from coterie.cli.cluster.top_document import (
    RUNS_MAX,
    TopDocument,
    build_overview,
    format_headline,
    format_queue_rows,
    format_running_rows,
)
from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.output import colorize, print_json, print_table, print_text
from coterie.formats.capacity import format_capacity

MACHINE_HEADINGS = ("machine", "state", "free", "runs", "reserved")
RUNNING_HEADINGS = ("running", "job", "run", "machine", "time", "step")
QUEUE_HEADINGS = ("queue", "job", "run", "submitted", "reason")


@click.command("top", epilog="Example:  coterie top --json | jq '.queue | length'")
@daemon_options
def top(socket: Path | None, as_json: bool) -> None:
    """Show a live view of machines, running jobs and the queue.

    Press q or Ctrl-C to quit. With --json or in a pipe, prints once and exits. Covers the newest 1,000 runs. The
    current step is shown only for jobs on this machine.
    """
    client = get_client(socket)
    if not as_json and sys.stdout.isatty() and os.environ.get("TERM") != "dumb":
        from coterie.cli.cluster.top_live import watch_coterie_live

        watch_coterie_live(client)
        return
    document = build_overview(client, client.runs(RUNS_MAX)["runs"])
    if as_json:
        print_json(document)
    else:
        _print_overview(document)


def _print_overview(document: TopDocument) -> None:
    print_text(f"{colorize(document['coterie'], 'bold')}: {format_headline(document)}")
    machines = [
        [
            machine["name"],
            colorize(format_member_state(machine), MEMBER_STATE_COLORS.get(machine["state"], "dim")),
            f"{machine['free']}/{machine['slots']}",
            str(machine["running"]),
            format_capacity(capacity, brief=True) if (capacity := machine["capacity"]) else "",
        ]
        for machine in document["machines"]
    ]
    tables = (
        (MACHINE_HEADINGS, machines),
        (RUNNING_HEADINGS, format_running_rows(document)),
        (QUEUE_HEADINGS, format_queue_rows(document)),
    )
    for headings, rows in tables:
        if rows:
            print()
            print_table(headings, rows)
