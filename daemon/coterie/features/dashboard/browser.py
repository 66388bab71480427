"""Opens pages of the dashboard in a browser, for `coterie dashboard` and `--web`."""

import os
import sys
from collections.abc import Generator
from contextlib import contextmanager
from html import escape
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from coterie.cli.render.output import print_json, print_message, print_text

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.features.dashboard.documents import DashboardDocument, EnteredDocument


def open_page(client: "Client", path: str, as_json: bool, no_browser: bool = False) -> None:
    """Print a URL that signs in and shows the page at `path`, and open it if there is a display."""
    sign_in = request_sign_in_url(client)
    url = sign_in["url"].replace("/#", f"{path}#", 1)
    if client.tunnel is not None:
        client.tunnel.forward_port(urlsplit(url).port or 0)
    if as_json:
        print_json({**sign_in, "url": url})
    else:
        print_text(url)
        _open_in_browser(client, sign_in, url, no_browser)
    if client.tunnel is not None:
        sys.stdout.flush()
        print_message("forwarding the dashboard's port; press Ctrl-C to stop")
        raise client.tunnel.wait()


def _open_in_browser(client: "Client", sign_in: "DashboardDocument", url: str, no_browser: bool) -> None:
    if tunnel := format_ssh_tunnel(sign_in["address"]):
        print_message(f"run this on your local machine first:  {tunnel}")
    elif not no_browser and has_display():
        import webbrowser

        try:
            with create_redirect_file(url) as file:
                if not webbrowser.open(file.as_uri()) or not _wait_for_sign_in(client, sign_in["url"]):
                    print_message("could not open a browser; open the URL manually")
        except OSError as error:
            print_message(
                f"cannot write a redirect file to your home directory ({error.strerror}); open the URL manually"
            )


def _wait_for_sign_in(client: "Client", url: str) -> bool:
    document: EnteredDocument = client.post("/v1/dashboard/entered", {"url": url})
    return document["entered"]


def request_sign_in_url(client: "Client") -> "DashboardDocument":
    document: DashboardDocument = client.post("/v1/dashboard")
    return document


def has_display() -> bool:
    return sys.platform == "darwin" or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY")))


@contextmanager
def create_redirect_file(url: str) -> Generator[Path]:
    """Yield an HTML file that redirects to `url`.

    The file keeps the URL out of the browser's command line, which any local user can read. It is created directly in
    the home directory, because sandboxed browsers cannot read hidden directories.
    """
    page = f'<!doctype html><meta http-equiv="refresh" content="0; url={escape(url)}"><title>Coterie</title>'
    with NamedTemporaryFile("w", prefix="coterie-page-", suffix=".html", dir=Path.home()) as file:
        file.write(page)
        file.flush()
        yield Path(file.name)


def format_ssh_tunnel(address: str) -> str:
    """Return the ssh command that forwards the dashboard to the SSH client's machine, or "" outside SSH."""
    connection = os.environ.get("SSH_CONNECTION", "").split()  # client address and port, server address and port
    if len(connection) != 4:
        return ""
    url = urlsplit(address)
    user = os.environ.get("USER") or os.environ.get("LOGNAME") or "USER"
    port = "" if connection[3] == "22" else f" -p {connection[3]}"
    return f"ssh -N -L {url.port}:{url.hostname}:{url.port}{port} {user}@{connection[2]}"
