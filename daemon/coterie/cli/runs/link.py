"""`coterie workflow link`."""

from pathlib import Path

import click

from coterie.cli.options import daemon_options, get_client, single_option
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.output import print_json, print_message, print_text
from coterie.cli.runs.targets import fetch_run_title, find_target, is_execution
from coterie.client.calls.connection import quote_segment
from coterie.formats.documents import RunLinkDocument
from coterie_protocols.errors import UserError


@click.command("link", epilog="Example:  coterie workflow link last")
@daemon_options
@click.argument("run", required=False)
@click.option("--revoke", is_flag=True, help="Make the links to RUN stop working.")
@click.option("--revoke-all", is_flag=True, help="Make all links that have been issued stop working.")
@single_option("--badge", metavar="REPOSITORY", help="Print the link to a status badge instead.")
@single_option("--branch", default="", help="The badge's branch  [default: the default branch]")
def link(
    socket: Path | None, as_json: bool, run: str | None, revoke: bool, revoke_all: bool, badge: str | None, branch: str
) -> None:
    """Print a read-only link to RUN, or revoke it.

    Anyone who has the link can read the run's results and logs in a browser. One machine must have the `run_links`
    setting.
    """
    if revoke_all + (run is not None) + (badge is not None) != 1 or (revoke and badge is not None):
        raise click.UsageError("pass either RUN, --revoke-all or --badge")
    if branch and badge is None:
        raise click.UsageError("--branch needs --badge")
    client = get_client(socket)
    if badge is not None:
        document: RunLinkDocument = client.get("/v1/run-links/badge", repository=badge, branch=branch)
        message = ""
    elif run is None:
        document = client.delete("/v1/run-links")
        message = "revoked all run links"
    else:
        target = find_target(client, run)
        if is_execution(target):
            raise UserError("only runs of GitHub Actions workflows have links", "see: coterie dashboard")
        path = f"/v1/run-links/{quote_segment(target['run'])}"
        document = client.delete(path) if revoke else client.put(path)
        message = f"revoked the links to {shorten_run_id(target['run'])}, {fetch_run_title(client, target)}"
    if as_json:
        print_json(document)
    elif document["url"]:
        print_text(document["url"])
    else:
        print_message(message)
