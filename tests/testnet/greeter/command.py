"""`coterie greet`."""

from pathlib import Path

import click

from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.output import print_json, print_text


@click.command("greet", epilog="Example:  coterie greet Ada")
@daemon_options
@click.argument("name")
def greet(socket: Path | None, as_json: bool, name: str) -> None:
    """Greet someone."""
    document = get_client(socket).get("/v1/greeting", name=name)
    if as_json:
        print_json(document)
    else:
        print_text(document["text"])
