"""`coterie top`: machines, running jobs and the queue. Live in a terminal, otherwise printed once."""

import os
import sys
from pathlib import Path

import click

from coterie.cli.cluster.peer import COLOURS, state_of
from coterie.cli.cluster.top_document import RUNS_MAX, TopDocument, headline, overview, queue_rows, running_rows
from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.output import paint, print_json, print_table, show

MACHINE_HEADINGS = ("machine", "state", "free", "runs")
RUNNING_HEADINGS = ("running", "job", "run", "machine", "time", "step")
QUEUE_HEADINGS = ("queue", "job", "run", "submitted", "reason")


@click.command("top", epilog="Example:  coterie top --json | jq '.queue | length'")
@daemon_options
def top(socket: Path | None, as_json: bool) -> None:
    """Show a live view of machines, running jobs and the queue.

    Press q or Ctrl-C to quit. With --json or in a pipe, prints once and exits. Covers the newest 1,000 runs. The
    current step is shown only for jobs on this machine.
    """
    client = client_of(socket)
    if not as_json and sys.stdout.isatty() and os.environ.get("TERM") != "dumb":
        from coterie.cli.cluster.top_live import watch_coterie_live

        watch_coterie_live(client)
        return
    document = overview(client, client.runs(RUNS_MAX)["runs"])
    if as_json:
        print_json(document)
    else:
        _print(document)


def _print(document: TopDocument) -> None:
    show(f"{paint(document['coterie'], 'bold')}: {headline(document)}")
    machines = [
        [
            machine["name"],
            paint(state_of(machine), COLOURS.get(machine["state"], "dim")),
            f"{machine['free']}/{machine['slots']}",
            str(machine["running"]),
        ]
        for machine in document["machines"]
    ]
    tables = (
        (MACHINE_HEADINGS, machines),
        (RUNNING_HEADINGS, running_rows(document)),
        (QUEUE_HEADINGS, queue_rows(document)),
    )
    for headings, rows in tables:
        if rows:
            print()
            print_table(headings, rows)
