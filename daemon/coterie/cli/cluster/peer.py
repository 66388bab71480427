"""`coterie peer` and `coterie invite`: list members and create invitations."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.cluster.drain import drain
from coterie.cli.cluster.init import renew
from coterie.cli.cluster.membership import ROLES, heir, remove, replace, role
from coterie.cli.cluster.servers import advise_on_invited_server
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.formatting import format_age, format_ago, format_count, map_peer_names, shorten_peer_id
from coterie.cli.render.output import colorize, print_json, print_message, print_table, print_text
from coterie.formats.capacity import format_capacity

if TYPE_CHECKING:
    from coterie.cli.cluster.top_document import TopMachineDocument
    from coterie.formats.documents import FormerMemberDocument, MemberDocument, MembersDocument

MEMBER_STATE_COLORS = {"self": "green", "alive": "green", "suspect": "yellow", "gone": "red", "unknown": "dim"}
MEMBER_STATE_LABELS = {"alive": "online", "gone": "offline"}
RESOURCES_HEADING = "resources (reserved/total)"
USES_MAX = 1_000_000
VALID_S_MAX = 366 * 86_400


@click.group("peer", cls=CommandGroup)
def peer() -> None:
    """List, drain and remove machines, and change their roles."""


@peer.command("list", epilog="Example:  coterie peer list --json | jq -r '.members[].peer'")
@daemon_options
@click.option("--all", "with_former", is_flag=True, help="Include machines that left or were removed.")
def list_(socket: Path | None, as_json: bool, with_former: bool) -> None:
    """List the machines as this one sees them, starting with itself."""
    document = get_client(socket).members()
    if as_json:
        print_json(document)
        return
    _print_members(document, with_former)
    names = map_peer_names(document)
    for shared in document.get("shared_invitations", ()):
        print_text(_format_overused_invitation(shared["uses"], [names[peer] for peer in shared["members"]]))


def _print_members(document: "MembersDocument", with_former: bool) -> None:
    """Print one line per member. On a terminal, which is too narrow for them, the resources get their own table."""
    members = document["members"]
    header = ["name", "peer ID", "state", "seen", "slots", "version", "roles", "labels"]
    rows = [
        *(_format_row(member) for member in members),
        *(_format_former_row(former, document) for former in document.get("former", ()) if with_former),
    ]
    resources = [format_capacity(capacity) if (capacity := member.get("capacity")) else "" for member in members]
    if not sys.stdout.isatty():
        rows = [[*row, resources[index] if index < len(members) else ""] for index, row in enumerate(rows)]
        print_table([*header, RESOURCES_HEADING], rows, spare=["roles"])
        return
    print_table(header, rows, spare=["roles"])
    if any(resources):
        print_text("")
        named = [[member["name"], text] for member, text in zip(members, resources, strict=True) if text]
        print_table(["name", RESOURCES_HEADING], named)


def _format_overused_invitation(uses: int, names: list[str]) -> str:
    limit = "1 machine" if uses == 1 else f"{uses} machines"
    return f"an invitation for {limit} admitted {len(names)} during a network partition: {', '.join(names)}"


def format_member_state(member: "MemberDocument | TopMachineDocument") -> str:
    """Return a member's state for display."""
    is_draining = member.get("draining", False) and member["state"] in ("self", "alive")
    label = MEMBER_STATE_LABELS.get(member["state"], member["state"])
    if not is_draining and member["state"] in ("self", "alive") and (pause_reason := member.get("paused")):
        return f"{label}, paused ({pause_reason})"
    return f"{label}, draining" if is_draining else label


def _format_row(member: "MemberDocument") -> list[str]:
    is_disconnected = member["state"] == "alive" and not member["connected"]
    return [
        member["name"],
        shorten_peer_id(member["peer"]),
        colorize(
            format_member_state(member)
            + ", server" * ("server" in member["roles"])
            + " (not connected)" * is_disconnected,
            MEMBER_STATE_COLORS.get(member["state"], "dim"),
        ),
        "" if member["seen_s"] is None else format_ago(member["seen_s"]),
        "" if member["state"] == "unknown" else f"{member['free']}/{member['slots']}",
        member.get("version", ""),
        ",".join(member["roles"]),
        ", ".join(member["labels"]),
    ]


def _format_former_row(former: "FormerMemberDocument", document: "MembersDocument") -> list[str]:
    """Format a former member: when it left, or when and by whom it was removed."""
    departure = "left" if former["by"] == former["peer"] else f"removed by {map_peer_names(document)[former['by']]}"
    return [
        former["name"],
        shorten_peer_id(former["peer"]),
        colorize(departure, "dim"),
        format_age(former["at"]),
        "",
        "",
        "",
        former["reason"],
    ]


class Duration(click.ParamType[float, str]):
    """A duration such as 90s, 30m, 1h30m or 7d, converted to seconds."""

    name = "duration"

    def convert(self, value: float | str, param: click.Parameter | None, ctx: click.Context | None) -> float:
        from coterie.formats.quantities import parse_duration_s

        try:
            seconds = parse_duration_s(value if str(value).strip()[-1:].isalpha() else None)  # the unit is required
        except ValueError:
            self.fail(f"invalid duration {value!r}; expected a value like 30m, 1.5h or 7d", param, ctx)
        if not 1 <= seconds <= VALID_S_MAX:
            self.fail("an invitation must be valid for between one second and one year", param, ctx)
        return seconds


@click.command("invite", epilog="Example:  coterie invite --role work --uses 3 --valid 2h")
@daemon_options
@click.option(
    "--server", is_flag=True, help="Invite one server: a machine that stays on, and is trusted with the forge."
)
@click.option(
    "--role",
    "roles",
    multiple=True,
    type=click.Choice(ROLES),
    help="Role to grant (repeatable)  [default: submit, work]",
)
@click.option(
    "--label", "labels", multiple=True, help="Make the invited machines offer this runs-on label (repeatable)."
)
@click.option(
    "--uses", default=1, show_default=True, type=click.IntRange(1, USES_MAX), help="Number of machines that can join."
)
@click.option(
    "--valid", default="1d", show_default=True, type=Duration(), help="How long the token is valid, such as 30m or 7d."
)
@click.option("--long", is_flag=True, help="Print the long token format that Coterie 0.1.0 needs.")
def invite(
    socket: Path | None,
    as_json: bool,
    server: bool,
    roles: tuple[str, ...],
    labels: tuple[str, ...],
    uses: int,
    valid: float,
    long: bool,
) -> None:
    """Print a token that lets another machine join.

    Anyone who has the token can use it, so treat it like a password.
    """
    request = {"roles": roles or ("submit", "work"), "labels": labels, "uses": uses, "valid_s": valid}
    client = get_client(socket)
    document = client.invite({**request, "server": True} if server else request)  # older daemons reject the key
    if as_json:
        print_json(document)
        return
    print((long and document.get("long_token")) or document["token"])  # older daemons have only the long token
    machines, allowed = format_count(document["uses"], "machine"), ", ".join(document["roles"])
    print_message("on the new machine: coterie join -d TOKEN")
    admitted = "1 server" if server else f"{machines} with the roles {allowed}"
    print_message(f"the token admits {admitted}, and expires at {document['expires_at']}")
    if server:
        advise_on_invited_server(client)
    else:
        print_message("for a machine that stays on, so that laptops can sleep: coterie invite --server")
    if client.network()["verdict"]["reach"] in ("nearby", "nobody"):
        print_message(
            "this machine is currently reachable only from the local network, if at all; to invite a machine "
            "elsewhere, first follow `coterie network status`, or add a relay "
            '(see "Run a relay" in docs/operation/network.md)'
        )


for command in (drain, renew, remove, replace, role, heir):
    peer.add_command(command)
