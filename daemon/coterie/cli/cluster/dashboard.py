"""`coterie dashboard`: opens the daemon's page."""

import os
import sys
from collections.abc import Generator
from contextlib import contextmanager
from html import escape
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.output import print_json, say, show
from coterie.cli.workflow.targets import HTTP_NOT_FOUND
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.formats.documents import DashboardDocument


@click.command("dashboard", epilog="Example:  coterie dashboard")
@daemon_options
@click.option("--no-browser", is_flag=True, help="Only print the address.")
def dashboard(socket: Path | None, as_json: bool, no_browser: bool) -> None:
    """Open a page with what runs where, what failed and on which line, and why jobs wait.

    The daemon serves it to this machine alone. The address that is printed opens it in one browser, within
    five minutes; after that the page has addresses that can be kept and shared among those who opened it.
    """
    client = client_of(socket)
    opened = opened_by(client)
    if as_json:
        print_json(opened)
        return
    show(opened["url"])
    if tunnel := ssh_tunnel(opened["address"]):
        say(f"on the machine in front of you, run this first:  {tunnel}")
    elif not no_browser and has_display():
        import webbrowser

        try:
            with way_to(opened["url"]) as file:
                if not webbrowser.open(file.as_uri()) or not client.page_entered(opened["url"]):
                    say("no browser has opened it: do so yourself")
        except OSError as error:
            say(f"open it yourself: the way there cannot be written to your home ({error.strerror})")


def opened_by(client: "Client") -> "DashboardDocument":
    """An address that opens the page. Raises UserError."""
    from coterie.client.calls.client import Refused

    try:
        return client.open_dashboard()
    except Refused as refused:
        if refused.problem.get("status") != HTTP_NOT_FOUND:
            raise
        raise UserError(
            "the daemon is of an earlier version, which has no page", "restart it: coterie stop, then coterie start"
        ) from None


def has_display() -> bool:
    """Can a browser show anything here?"""
    return sys.platform == "darwin" or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY")))


@contextmanager
def way_to(url: str) -> Generator[Path]:
    """A file that leads a browser to an address: everybody on this machine can read the browser's command line.

    It lies in the home itself, for browsers in a sandbox that see no hidden folders.
    """
    page = f'<!doctype html><meta http-equiv="refresh" content="0; url={escape(url)}"><title>Coterie</title>'
    with NamedTemporaryFile("w", prefix="coterie-page-", suffix=".html", dir=Path.home()) as file:
        file.write(page)
        file.flush()
        yield Path(file.name)


def ssh_tunnel(address: str) -> str:
    """The command that makes the page reachable for the machine from which somebody is logged in here by ssh."""
    connection = os.environ.get("SSH_CONNECTION", "").split()  # client, its port, this machine, its port
    if len(connection) != 4:
        return ""
    page = urlsplit(address)
    user = os.environ.get("USER") or os.environ.get("LOGNAME") or "USER"
    port = "" if connection[3] == "22" else f" -p {connection[3]}"
    return f"ssh -N -L {page.port}:{page.hostname}:{page.port}{port} {user}@{connection[2]}"
