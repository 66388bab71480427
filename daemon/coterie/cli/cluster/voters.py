"""`coterie voters`: show and choose the members that make results final."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.cluster.membership import confirm, yes_option
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.formatting import shorten_peer_id
from coterie.cli.render.output import print_json, print_message, print_table
from coterie_protocols.errors import LOST_ADMIN_HINT

if TYPE_CHECKING:
    from coterie.formats.documents import VotersDocument

_force_option = click.option(
    "--force",
    is_flag=True,
    help="Do not wait for the current voters. Use this only if their quorum is permanently lost.",
)
_FORCE_QUESTION = (
    "Replace the voters without their consent? If they are still running, a protected job may start twice and a final "
    "result may change."
)


@click.group("voters", cls=CommandGroup)
def voters() -> None:
    """Show and choose the machines that make results final.

    Final results and protected jobs need a quorum: more than half of the voters, or exactly half including the first.
    By default, the voters are the servers if there are at least three, and otherwise the five most senior machines with
    the work role.
    """


@voters.command("list", epilog="Example:  coterie voters list")
@daemon_options
def list_(socket: Path | None, as_json: bool) -> None:
    """List the voters, and show whether a quorum is reachable."""
    _print_voters(get_client(socket).list_voters(), as_json)


@voters.command("set", epilog="Example:  coterie voters set server")
@daemon_options
@_force_option
@yes_option
@click.argument("names", nargs=-1, required=True)
def set_(socket: Path | None, as_json: bool, force: bool, yes: bool, names: tuple[str, ...]) -> None:
    """Make the machines NAMES the voters. The first one breaks ties.

    Choose machines that are always on, such as the one server among several laptops. If you name exactly the servers,
    the voters change with the servers from then on.
    """
    _change_voters(socket, names, as_json=as_json, force=force, yes=yes)


@voters.command("reset", epilog="Example:  coterie voters reset")
@daemon_options
@_force_option
@yes_option
def reset(socket: Path | None, as_json: bool, force: bool, yes: bool) -> None:
    """Return to the default voters."""
    _change_voters(socket, (), as_json=as_json, force=force, yes=yes)


def _change_voters(socket: Path | None, names: Sequence[str], *, as_json: bool, force: bool, yes: bool) -> None:
    client = get_client(socket)
    if force:
        confirm(_FORCE_QUESTION, yes)
    document: VotersDocument = client.post("/v1/members/voters", {"voters": names, "force": force})
    _print_voters(document, as_json)


def _print_voters(document: "VotersDocument", as_json: bool) -> None:
    if as_json:
        print_json(document)
        return
    rows = [
        [voter["name"], shorten_peer_id(voter["peer"]), "reachable" if voter["reachable"] else "unreachable"]
        for voter in document["voters"]
    ]
    print_table(["VOTER", "ID", "STATE"], rows)
    if document["forced_by"]:
        print_message(f"{document['forced_by']} appointed these voters without a quorum")
    if document["pending"]:
        names = ", ".join(voter["name"] for voter in document["pending"])
        print_message(f"the voters change to {names} once both the current and the new voters have a quorum")
    if not document["has_quorum"]:
        print_message("no quorum: results stay provisional and protected jobs wait")
        for name in (voter["name"] for voter in document["voters"] if voter["restored"]):
            print_message(f"{name} was restored or lost its database, so its vote does not count yet")
        print_message("if the missing voters will not return, run as an admin: coterie voters set NAME... --force")
        print_message(LOST_ADMIN_HINT)
