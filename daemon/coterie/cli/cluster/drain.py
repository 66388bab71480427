"""`coterie peer drain`: let a machine finish its tasks without accepting new ones, before a reboot or upgrade."""

import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.output import print_json, print_message
from coterie.cli.render.terminal_text import flatten_line
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.formats.documents import DrainDocument

POLL_INTERVAL_S = 1.0


@click.command("drain", epilog="Example:  coterie peer drain && sudo reboot")
@daemon_options
@click.option("--no-wait", is_flag=True, help="Do not wait for running tasks to finish.")
@click.option("--keep", is_flag=True, help="Stay drained after a restart, until --end.")
@click.option("--end", is_flag=True, help="Stop draining and accept work again.")
@click.argument("name", default="")
def drain(socket: Path | None, as_json: bool, no_wait: bool, keep: bool, end: bool, name: str) -> None:
    """Stop accepting new work and wait for running tasks to finish.

    Drains this machine, or the machine NAME (admins only). The machine accepts work again when its daemon restarts.
    """
    if end and (keep or no_wait):
        raise UserError("--end cannot be combined with --keep or --no-wait", "coterie peer drain --end")
    client = get_client(socket)
    document: DrainDocument = client.post("/v1/members/drain", {"member": name, "on": not end, "keep": keep})
    if not as_json:
        print_message(f"{document['name']} is {'accepting work again' if end else 'draining'}")
    if not end and not no_wait:
        document = _wait_until_idle(client, document, as_json)
    if as_json:
        print_json(document)
    elif not end:
        _print_running_tasks(document)


def _wait_until_idle(client: "Client", document: "DrainDocument", as_json: bool) -> "DrainDocument":
    """Poll until the member has no running tasks, and print the tasks whenever they change."""
    last_printed = None
    while document["running"]:
        if document["running"] != last_printed and not as_json:
            _print_running_tasks(document)
            last_printed = document["running"]
        time.sleep(POLL_INTERVAL_S)
        document = client.get("/v1/members/drain", member=document["peer"])
        if not document["draining"]:
            raise UserError(f"{document['name']} is no longer draining: the drain was ended or its daemon restarted")
    return document


def _print_running_tasks(document: "DrainDocument") -> None:
    if not document["running"]:
        print_message(f"{document['name']} has no running tasks")
        return
    print_message(f"{document['name']} is still running:")
    for task in document["running"]:
        print_message(
            f"  {flatten_line(task['workflow'])}  {flatten_line(task['task'])}  {shorten_run_id(task['run'])}"
        )
