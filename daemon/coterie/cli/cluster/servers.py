"""Advice about the voters, from the commands that add a machine or make it a server."""

import shlex
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import click

from coterie.cli.render.output import print_message
from coterie_protocols.errors import UserError
from coterie_protocols.privileges import PRIVILEGES

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.formats.documents import VotersDocument

SYNC_WAIT_S_MAX: Final = 5.0
POLL_INTERVAL_S: Final = 0.1
_SURVIVAL: Final = {
    1: "with one server as the voter, laptops can sleep, but deployments wait while that server is down",
    2: "with two servers as the voters, the second can fail, but deployments wait while the first is down",
}
_THREE_SERVERS: Final = "with three servers as the voters, any one of them can fail"


grant_option = click.option(
    "--grant",
    "privileges",
    multiple=True,
    type=click.Choice((*PRIVILEGES, "all")),
    help="Give temporary machines all runs' files, protected jobs, shared secrets or named state (repeatable).",
)


def build_invitation_request(
    labels: Sequence[str], *, server: bool, temporary: bool, privileges: Sequence[str] = ()
) -> dict[str, object]:
    if privileges and not temporary:
        raise UserError("--grant applies only to temporary machines", "add --temporary, or omit --grant")
    if server and temporary:
        raise UserError("a server cannot be temporary", "pass only one of --server and --temporary")
    roles = ("work",) if temporary else ("submit", "work")
    request: dict[str, object] = {"roles": roles, "labels": labels, "server": server, "temporary": temporary}
    if privileges:
        request["privileges"] = expand_privileges(privileges)
    return request


def expand_privileges(privileges: Sequence[str]) -> list[str]:
    return sorted(PRIVILEGES if "all" in privileges else set(privileges))


def offer_servers_as_voters(client: "Client") -> None:
    """After a machine has become a server, say what the servers survive, and offer to make them the voters."""
    document = client.list_voters()
    if not (servers := document["servers"]):
        return
    _print_survival(len(servers))
    if document["follows_servers"]:
        print_message("the servers become the voters automatically; see: coterie voters list")
    elif sys.stdin.isatty() and click.confirm("Make the servers the voters?", default=True, err=True):
        chosen: VotersDocument = client.post("/v1/members/voters", {"voters": [item["peer"] for item in servers]})
        waits = " once the current voters have a quorum" if chosen["pending"] else ""
        print_message(f"the servers are the voters{waits}")
    else:
        print_message(f"to make the servers the voters: {_format_command(document)}")


def advise_on_invited_server(client: "Client") -> None:
    """Say what the servers survive once one more has joined, and how they become the voters."""
    document = client.list_voters()
    count = len(document["servers"]) + 1
    _print_survival(count)
    if document["follows_servers"] or (count not in _SURVIVAL and not document["named"]):
        print_message("it becomes a voter automatically")
    else:
        print_message(f"to make the servers the voters, once it has joined: {_format_command(document)} NAME")


def _print_survival(count: int) -> None:
    print_message(f"{_SURVIVAL[count]}; {_THREE_SERVERS}" if count in _SURVIVAL else _THREE_SERVERS)


def _format_command(document: "VotersDocument") -> str:
    return shlex.join(("coterie", "voters", "set", *(server["name"] for server in document["servers"])))


def warn_about_voters(client: "Client") -> bool:
    """Warn if the quorum depends on machines that sleep. Return False if the new daemon cannot tell yet."""
    deadline = time.monotonic() + SYNC_WAIT_S_MAX
    with suppress(UserError):  # the command has already said why the daemon is not ready
        while not (status := client.status())["is_synced"]:
            if time.monotonic() > deadline:
                return False
            time.sleep(POLL_INTERVAL_S)
        if warning := status["voters_warning"]:
            print_message(f"warning: {warning}\nhint: {status['voters_fix']}")
        return True
    return False
