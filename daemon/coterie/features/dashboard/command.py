"""`coterie dashboard`: open the daemon's web dashboard."""

from pathlib import Path

import click

from coterie.cli.options import daemon_options, get_client
from coterie.features.dashboard.browser import open_page


@click.command("dashboard", epilog="Example:  coterie dashboard")
@daemon_options
@click.option("--no-browser", is_flag=True, help="Print the URL without opening a browser.")
def dashboard(socket: Path | None, as_json: bool, no_browser: bool) -> None:
    """Open the web dashboard of runs, failures and queued jobs.

    The dashboard is served only to this machine. The printed sign-in URL works in one browser and expires after five
    minutes. After signing in, you can bookmark dashboard URLs and share them with other signed-in users.
    """
    open_page(get_client(socket), "/", as_json, no_browser)
