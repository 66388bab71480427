"""`coterie peer remove`, `peer role`, `peer heir` and `coterie leave`: manage members and their roles."""

import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.cluster.hand_over import hand_over, print_lost_files, warn_about_states
from coterie.cli.cluster.servers import offer_servers_as_voters
from coterie.cli.options import Command, daemon_options, get_client, text_argument
from coterie.cli.render.formatting import format_count, map_peer_names
from coterie.cli.render.output import print_json, print_message, print_text
from coterie.cli.render.terminal_text import strip_control_sequences
from coterie.cli.runs.targets import resolve_run_number
from coterie.client.calls.connection import OptionalRoute
from coterie_protocols.errors import NotFound, TryLater, UserError, suggest_names

if TYPE_CHECKING:
    from coterie.formats.documents import (
        HeirDocument,
        LeavingDocument,
        MembersDocument,
        RemovalDocument,
        ReplacementDocument,
        RolesDocument,
    )

REMOVAL_TIMEOUT_S = 120.0  # the daemon scans old runs for secrets
ROLES = ("admin", "submit", "work", "observe")
yes_option = click.option("--yes", "-y", is_flag=True, help="Skip the confirmation prompt.")
_reason_option = click.option("--reason", default="", help="Reason, which is sent with the removal notice.")
_since_option = click.option(
    "--since", default="", metavar="EVENT", help="Invalidate the machine's actions from this event or run onward."
)


def _add_removal_options(command: Command) -> Command:
    """Add the options shared by the commands that remove a member."""
    return daemon_options(_since_option(_reason_option(yes_option(command))))


@click.command("remove", epilog="Example:  coterie peer remove laptop --reason 'stolen on Monday'")
@_add_removal_options
@click.argument("name", metavar="NAME...", nargs=-1, required=True)
@click.option("--hand-over", "hands_over", is_flag=True, help="First copy the files that only NAME has.")
def remove(
    socket: Path | None, as_json: bool, since: str, reason: str, yes: bool, name: tuple[str, ...], hands_over: bool
) -> None:
    """Remove each machine NAME immediately and permanently.

    Its finished results are kept, its running tasks move to other machines, and its unused invitations are revoked. If
    its key was compromised, use --since to invalidate everything it did from that event or run onward.

    Prints the files that are lost, and the secrets it had access to. Rotate those, because it may still have copies.
    With --json, it prints one document for each machine.
    """
    names = list(dict.fromkeys(name))
    if not all(map(str.strip, names)):
        raise UserError("NAME is empty", "check your script for an unset variable")
    if since and len(names) > 1:
        raise UserError("--since applies to one machine", "run the command once for each machine")
    client = get_client(socket)
    since = resolve_run_number(client, since)
    for member in names:
        if len(names) > 1 or (not yes and sys.stdin.isatty()):
            _require_known(client.members(), member)
        if not hands_over:
            warn_about_states(client, member)
    confirm(f"Remove {', '.join(names)}? {'Each' if names[1:] else 'It'} will need a new invitation to rejoin.", yes)
    for member in names:
        if hands_over and (problem := hand_over(client, member)):
            raise TryLater(
                problem, "it was not removed; repeat the command, or omit --hand-over to give those files up"
            )
        request = {"member": member, "since": since, "reason": reason}
        document: RemovalDocument = client.post("/v1/members/remove", request, timeout_s=REMOVAL_TIMEOUT_S)
        _print_removal(document, as_json)


def _print_removal(document: "RemovalDocument", as_json: bool) -> None:
    if as_json:
        print_json(document)
        return
    print_message(f"removed {document['name']}")
    print_lost_files(document["lost_files"])
    _print_exposed_secrets(document)


@click.command("replace", epilog="Example:  coterie peer replace laptop | ssh new-laptop coterie join -")
@_add_removal_options
@text_argument("name")
def replace(socket: Path | None, as_json: bool, since: str, reason: str, yes: bool, name: str) -> None:
    """Remove the machine NAME and print an invitation for its replacement.

    The new machine inherits the name, roles and labels that NAME was invited with.
    """
    client = get_client(socket)
    since = resolve_run_number(client, since)
    if not yes and sys.stdin.isatty():
        _require_known(client.members(), name)
    warn_about_states(client, name)
    confirm(f"Remove {name} and invite a replacement?", yes)
    document: ReplacementDocument = client.post(
        "/v1/members/replace", {"member": name, "since": since, "reason": reason}, timeout_s=REMOVAL_TIMEOUT_S
    )
    if as_json:
        print_json(document)
        return
    print(document["token"])
    removal = document["removal"]
    print_message(f"removed {removal['name']}")
    print_lost_files(removal["lost_files"])
    print_message(f"on the new machine, before {document['expires_at']}: coterie join -d TOKEN")
    if roles := document["roles_to_set"]:
        command = shlex.join(("coterie", "peer", "role", removal["name"], *roles))
        print_message(f"an invitation cannot grant all its roles; once the machine has joined, run here: {command}")
    _print_exposed_secrets(removal, print_message)


def _require_known(members: "MembersDocument", name: str) -> None:
    """Catch a typo before asking for confirmation. The daemon decides which machine is meant."""
    names = map_peer_names(members)
    if name not in names.values() and not any(peer.endswith(name.removeprefix("…")) for peer in names):
        raise NotFound(f"machine {name!r} not found", suggest_names(name, list(names.values())))


def _print_exposed_secrets(
    document: "RemovalDocument | LeavingDocument", show: Callable[[str], None] = print_text
) -> None:
    """Print the secrets that the removed member had access to and that must be rotated."""
    secrets = document["secrets"]
    unnamed = document["unnamed"]
    if secrets:
        print_message("it had access to these secrets; rotate them:")
    for secret in secrets:
        scope = f" (environment {secret['environment']})" if secret["environment"] else ""
        origin = ", ".join(secret["of"]) + (" until it was removed" if secret["is_removed"] else "")
        show(f"{secret['name']}{scope}, {origin if secret['is_shared'] else f'set on {origin}'}")
    if unnamed:
        runs = format_count(unnamed, "run")
        print_message(
            f"also rotate the secrets of {runs} that this machine cannot decrypt; check on the submitting machines"
        )
    _print_credentials(document, show)
    if not secrets and not unnamed and not document["credentials"]:
        print_message("no known secrets were encrypted for it")
    print_message("older runs may have given it other local secrets; see `coterie secret list` on each machine")
    print_message("if it submitted or debugged runs, it could also read the shared secrets that those runs received")
    _warn_former_signer(document["was_signer"])


def _print_credentials(
    document: "RemovalDocument | RolesDocument | LeavingDocument", show: Callable[[str], None] = print_text
) -> None:
    if credentials := document["credentials"]:
        print_message("it knows these shared credentials; replace each on an admin's machine, and revoke the old one:")
        for credential in credentials:
            show(f"{credential['name']}: {credential['fix']}")


def _warn_former_signer(was_signer: bool) -> None:
    if was_signer:
        print_message("it signed OpenID Connect tokens, and verifiers accept its keys until you update them")
        print_message("on an admin's machine, run `coterie oidc --enable --export DIR`, and update every verifier")


@click.command("role", epilog="Example:  coterie peer role desk --add admin")
@daemon_options
@text_argument("name")
@click.argument("roles", nargs=-1, required=True, type=click.Choice((*ROLES, "vouch", "server")))
@click.option("--add", "adds", is_flag=True, help="Add these roles, and keep the others.")
@click.option("--remove", "removes", is_flag=True, help="Remove these roles, and keep the others.")
def role(socket: Path | None, as_json: bool, name: str, roles: tuple[str, ...], adds: bool, removes: bool) -> None:
    """Set the roles of the machine NAME. Without --add or --remove, they replace its current roles.

    The new roles apply to everything it does from now on. With `vouch`, it can act on behalf of people, as admins can.

    A `server` stays on, and the admins trust it with the forge. It also has `submit`, `work` and `vouch`. If `server`
    is the only role given, the machine keeps its current roles, and NAME can be this machine.
    """
    if adds and removes:
        raise click.UsageError("pass only one of --add and --remove")
    client = get_client(socket)
    request: dict[str, object] = {"member": name, "roles": roles}
    if adds or removes:
        request["change"] = "add" if adds else "remove"
    document: RolesDocument = client.post("/v1/members/roles", request)
    if as_json:
        print_json(document)
        return
    print_message(f"{document['name']} now has the roles {', '.join(document['roles'])}")
    if lost_roles := document["lost_roles"]:
        command = shlex.join(("coterie", "peer", "role", name, "--add", *lost_roles))
        print_message(f"it has lost {', '.join(lost_roles)}; to undo that: {command}")
    _warn_former_signer(document["was_signer"])
    _print_credentials(document)
    if "admin" in document["roles"] and not document["invites"]:
        print_message("this machine cannot grant the right to invite; an admin that has it must assign the role again")
    if "server" in roles and not removes:
        offer_servers_as_voters(client)


@click.command("heir", epilog="Example:  coterie peer heir desk")
@daemon_options
@text_argument("name")
def heir(socket: Path | None, as_json: bool, name: str) -> None:
    """Make NAME the next-ranking admin after this one.

    If admins remove each other, the higher-ranking one stays. To hand over a coterie that you created, name a successor
    and then run `coterie leave`.
    """
    document: HeirDocument = get_client(socket).post("/v1/members/heir", {"member": name})
    if as_json:
        print_json(document)
    else:
        print_message(f"{document['name']} is now the next-ranking admin after this machine")


@click.command("leave", epilog="Example:  coterie leave")
@daemon_options
@_reason_option
@yes_option
def leave(socket: Path | None, as_json: bool, reason: str, yes: bool) -> None:
    """Remove this machine from the coterie.

    It first copies the files that no other machine has, for at most ten minutes.
    Its finished results are kept. Its key can never be used again; `coterie join TOKEN` generates a new one.
    Prints the secrets and the shared credentials to rotate.
    """
    client = get_client(socket)
    confirm("Leave the coterie? This machine will need a new invitation to rejoin.", yes)
    with OptionalRoute():
        if problem := hand_over(client):
            print_message(f"warning: {problem}")
    document: LeavingDocument = client.post("/v1/members/leave", {"reason": reason}, timeout_s=REMOVAL_TIMEOUT_S)
    if as_json:
        print_json(document)
        return
    print_message(f"this machine has left {document['coterie_name']}; its data is still in {document['data_dir']}")
    _print_exposed_secrets(document)
    print_message("next: coterie down; then, to join another coterie: coterie join TOKEN")


def confirm(question: str, yes: bool) -> None:
    """Prompt for confirmation. Raise UserError if the user declines or stdin is not a terminal."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise UserError("cannot ask for confirmation: stdin is not a terminal", "pass --yes to confirm")
    if not click.confirm(strip_control_sequences(question), err=True):
        raise UserError("nothing was changed")
