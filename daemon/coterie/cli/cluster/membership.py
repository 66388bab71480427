"""`coterie peer remove`, `peer role`, `peer heir` and `coterie leave`: who is a member, and with which roles."""

import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.options import Command, client_of, daemon_options, text_argument
from coterie.cli.render.formatting import count
from coterie.cli.render.output import print_json, say, show
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.formats.documents import RemovalDocument, RolesDocument

ROLES = ("admin", "submit", "work", "observe")
_yes = click.option("--yes", "-y", is_flag=True, help="Do not ask.")
_reason = click.option("--reason", default="", help="Why; the machine is told.")
_since = click.option(
    "--since", default="", metavar="EVENT", help="An event or run of it: from there on nothing counts."
)


def _removal_options(command: Command) -> Command:
    """Adds the options of the commands that remove a member."""
    return daemon_options(_since(_reason(_yes(text_argument("name")(command)))))


@click.command("remove", epilog="Example:  coterie peer remove laptop --reason 'stolen on Monday'")
@_removal_options
def remove(socket: Path | None, as_json: bool, since: str, reason: str, yes: bool, name: str) -> None:
    """Remove the member NAME, at once and for good.

    What it finished stays, what it runs goes on elsewhere, and its unused invitations end. With --since, nothing counts
    that it did from that event or run on, as where somebody else had its key.

    At the end stand the secrets that it could read. Change them: it keeps what it has.
    """
    client = client_of(socket)
    _ask(f"Remove {name}? It can come back by a new invitation alone.", yes)
    document = client.remove_member(name, since, reason)
    if as_json:
        print_json(document)
        return
    say(f"{document['name']} is no member any more")
    _tell_unaware(document)
    _tell_secrets(document)


@click.command("replace", epilog="Example:  coterie peer replace laptop | ssh new-laptop coterie join -")
@_removal_options
def replace(socket: Path | None, as_json: bool, since: str, reason: str, yes: bool, name: str) -> None:
    """Remove the member NAME, and print a token with which another machine takes its place.

    That machine gets the name, the roles, and the labels that NAME was invited with.
    """
    client = client_of(socket)
    _ask(f"Remove {name}, and let another machine take its place?", yes)
    document = client.replace_member(name, since, reason)
    if as_json:
        print_json(document)
        return
    print(document["token"])
    removal = document["removal"]
    say(f"{removal['name']} is no member any more")
    say(f"on the new machine, until {document['expires_at']}: coterie join TOKEN && coterie up")
    _tell_unaware(removal)
    _tell_secrets(removal, say)


def _tell_secrets(document: "RemovalDocument", show: Callable[[str], None] = show) -> None:
    """The most useful lines: what to do next."""
    if document["secrets"]:
        say("it could read these secrets, and keeps them: change these")
    for secret in document["secrets"]:
        where = f" (environment {secret['environment']})" if secret["environment"] else ""
        show(f"{secret['name']}{where}, set on {', '.join(secret['of'])}")
    if document["unnamed"]:
        runs = count(document["unnamed"], "run")
        say(f"and those of {runs} that this machine cannot open: see on the machines that submitted them")
    if not document["secrets"] and not document["unnamed"]:
        say("no secret is known that it could read")


def _tell_unaware(document: "RemovalDocument | RolesDocument") -> None:
    if document["unaware"]:
        say(f"older releases run on {', '.join(document['unaware'])}: until these are updated, they do not heed this")


@click.command("role", epilog="Example:  coterie peer role laptop submit work")
@daemon_options
@text_argument("name")
@click.argument("roles", nargs=-1, required=True, type=click.Choice(ROLES))
def role(socket: Path | None, as_json: bool, name: str, roles: tuple[str, ...]) -> None:
    """Give the member NAME these roles, and no others.

    They hold for all that it does from now on.
    """
    document = client_of(socket).set_roles(name, roles)
    if as_json:
        print_json(document)
        return
    say(f"{document['name']} has the roles {', '.join(document['roles'])} now")
    if "admin" in document["roles"] and not document["invites"]:
        say("this machine could not let it invite others: an admin that can has to give it the role again")
    _tell_unaware(document)


@click.command("heir", epilog="Example:  coterie peer heir desk")
@daemon_options
@text_argument("name")
def heir(socket: Path | None, as_json: bool, name: str) -> None:
    """Let the admin NAME come right behind this one, before all others.

    Where admins remove each other, the one that comes first stays. So who founded the coterie hands it over: name an
    heir here, then `coterie leave`.
    """
    document = client_of(socket).name_heir(name)
    if as_json:
        print_json(document)
    else:
        say(f"{document['name']} comes right behind this machine among the admins")


@click.command("leave", epilog="Example:  coterie leave")
@daemon_options
@_reason
@_yes
def leave(socket: Path | None, as_json: bool, reason: str, yes: bool) -> None:
    """Leave the coterie with this machine.

    What it finished stays. Its key never comes back: `coterie join TOKEN` makes another one.
    """
    client = client_of(socket)
    _ask("Leave the coterie? This machine can come back by a new invitation alone.", yes)
    document = client.leave(reason)
    if as_json:
        print_json(document)
        return
    say(f"this machine has left {document['coterie_name']}; its data is still in {document['data_dir']}")
    say("next: coterie down; or join another coterie: coterie down, then coterie join TOKEN")


def _ask(question: str, yes: bool) -> None:
    """Raises UserError where nobody can be asked, or the answer is no."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise UserError("nobody is there to confirm this", "repeat with --yes if it is meant")
    if not click.confirm(question, err=True):
        raise UserError("nothing was changed")
