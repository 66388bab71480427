"""`coterie peer drain`: a machine finishes what it runs and takes nothing new, before a reboot or an upgrade."""

import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.formatting import short_run
from coterie.cli.render.output import print_json, say
from coterie.cli.render.terminal_text import one_line
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.formats.documents import DrainDocument

LOOK_S = 1.0


@click.command("drain", epilog="Example:  coterie peer drain && sudo reboot")
@daemon_options
@click.option("--no-wait", is_flag=True, help="Do not wait until nothing runs there any more.")
@click.option("--keep", is_flag=True, help="Take nothing after a restart either, until --end.")
@click.option("--end", is_flag=True, help="Take work again.")
@click.argument("name", default="")
def drain(socket: Path | None, as_json: bool, no_wait: bool, keep: bool, end: bool, name: str) -> None:
    """Let this machine, or as an admin the member NAME, finish what it runs and take nothing new.

    Ends when nothing runs there any more. After a restart of the daemon the machine takes work again.
    """
    if end and (keep or no_wait):
        raise UserError("--end stands alone", "coterie peer drain --end")
    client = client_of(socket)
    document = client.drain(name, on=not end, keep=keep)
    if not as_json:
        say(f"{document['name']} takes {'work again' if end else 'nothing new'}")
    if not end and not no_wait:
        document = _await_the_end(client, document, as_json)
    if as_json:
        print_json(document)
    elif not end:
        _tell(document)


def _await_the_end(client: "Client", document: "DrainDocument", as_json: bool) -> "DrainDocument":
    """Looks until nothing runs there; tells what does whenever that changes."""
    told = None
    while document["running"]:
        if document["running"] != told and not as_json:
            _tell(document)
            told = document["running"]
        time.sleep(LOOK_S)
        document = client.held_by(document["peer"])
        if not document["draining"]:
            raise UserError(f"{document['name']} takes work again: somebody ended this, or its daemon was restarted")
    return document


def _tell(document: "DrainDocument") -> None:
    if not document["running"]:
        say(f"nothing runs on {document['name']} any more")
        return
    say(f"{document['name']} still runs:")
    for task in document["running"]:
        say(f"  {one_line(task['workflow'])}  {one_line(task['task'])}  {short_run(task['run'])}")
