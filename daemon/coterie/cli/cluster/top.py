"""`coterie top`: the machines, what runs and what waits. At a terminal a live screen, else it is printed once."""

import os
import sys
from pathlib import Path

import click

from coterie.cli.cluster.peer import COLOURS, state_of
from coterie.cli.cluster.top_document import RUNS_MAX, TopDocument, headline, overview, queue_rows, running_rows
from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.output import paint, print_json, print_table, show

MACHINE_HEADINGS = ("machine", "state", "free", "runs")
RUNNING_HEADINGS = ("running", "job", "run", "machine", "for", "step")
QUEUE_HEADINGS = ("queue", "job", "run", "since", "why")


@click.command("top", epilog="Example:  coterie top --json | jq '.queue | length'")
@daemon_options
def top(socket: Path | None, as_json: bool) -> None:
    """Show the machines, what runs and what waits, live. Ctrl-C or q ends it.

    With --json, and in a pipe, it is printed once. The newest 1,000 runs are looked at. Each machine
    shows the steps of its own jobs.
    """
    client = client_of(socket)
    if not as_json and sys.stdout.isatty() and os.environ.get("TERM") != "dumb":
        from coterie.cli.cluster.top_live import watch_coterie_live

        watch_coterie_live(client)
        return
    picture = overview(client, client.runs(RUNS_MAX)["runs"])
    if as_json:
        print_json(picture)
    else:
        _print(picture)


def _print(picture: TopDocument) -> None:
    show(f"{paint(picture['coterie'], 'bold')}: {headline(picture)}")
    machines = [
        [
            machine["name"],
            paint(state_of(machine), COLOURS.get(machine["state"], "dim")),
            f"{machine['free']}/{machine['slots']}",
            str(machine["running"]),
        ]
        for machine in picture["machines"]
    ]
    tables = (
        (MACHINE_HEADINGS, machines),
        (RUNNING_HEADINGS, running_rows(picture)),
        (QUEUE_HEADINGS, queue_rows(picture)),
    )
    for headings, rows in tables:
        if rows:
            print()
            print_table(headings, rows)
