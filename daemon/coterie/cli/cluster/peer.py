"""`coterie peer`, `coterie invite` and `coterie recovery`: the members, and tokens for new ones."""

import re
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.cluster.drain import drain
from coterie.cli.cluster.init import renew, tell_recovery_key
from coterie.cli.cluster.membership import ROLES, heir, remove, replace, role
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.formatting import age, ago, count, peer_names, short_peer
from coterie.cli.render.output import paint, print_json, print_table, say, show

if TYPE_CHECKING:
    from coterie.cli.cluster.top_document import TopMachineDocument
    from coterie.formats.documents import FormerMemberDocument, MemberDocument, MembersDocument

COLOURS = {"self": "green", "alive": "green", "suspect": "yellow", "gone": "red", "unknown": "dim"}
USES_MAX = 1_000_000
VALID_S_MAX = 366 * 86_400
UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
_DURATION = re.compile(r"(\d+)([smhd])")


@click.group("peer", cls=CommandGroup)
def peer() -> None:
    """List the members of the coterie, remove them, and change their roles."""


@peer.command("list", epilog="Example:  coterie peer list --json | jq -r '.members[].peer'")
@daemon_options
@click.option("--all", "with_former", is_flag=True, help="Also those that were removed, or left.")
def list_(socket: Path | None, as_json: bool, with_former: bool) -> None:
    """List the members as this peer sees them, itself first."""
    document = client_of(socket).members()
    if as_json:
        print_json(document)
        return
    print_table(
        ["name", "peer", "state", "seen", "slots", "roles", "labels"],
        [
            *(_row(member) for member in document["members"]),
            *(_former_row(each, document) for each in document.get("former", ()) if with_former),
        ],
        spare=["roles"],
    )
    names = peer_names(document)
    for shared in document.get("shared_invitations", ()):
        show(_shared(shared["uses"], [names[peer] for peer in shared["members"]]))


def _shared(uses: int, names: list[str]) -> str:
    meant = "1 machine" if uses == 1 else f"{uses} machines"
    return f"an invitation for {meant} let in {len(names)}, while the network was split: {', '.join(names)}"


def state_of(member: "MemberDocument | TopMachineDocument") -> str:
    """The state of a member in words."""
    drains = member.get("draining", False) and member["state"] in ("self", "alive")
    return f"{member['state']}, draining" if drains else member["state"]


def _row(member: "MemberDocument") -> list[str]:
    away = member["state"] == "alive" and not member["connected"]
    return [
        member["name"],
        short_peer(member["peer"]),
        paint(state_of(member) + " (not connected)" * away, COLOURS.get(member["state"], "dim")),
        "" if member["seen_s"] is None else ago(member["seen_s"]),
        "" if member["state"] == "unknown" else f"{member['free']}/{member['slots']}",
        ",".join(member["roles"]),
        ", ".join(member["labels"]),
    ]


def _former_row(former: "FormerMemberDocument", document: "MembersDocument") -> list[str]:
    """`coterie peer list` has no more to say of it than when it went, and by whom."""
    by = "left" if former["by"] == former["peer"] else f"removed by {peer_names(document)[former['by']]}"
    return [former["name"], short_peer(former["peer"]), paint(by, "dim"), age(former["at"]), "", "", former["reason"]]


class Duration(click.ParamType[float, str]):
    """A time such as 90s, 30m, 1h30m or 7d, in seconds."""

    name = "duration"

    def convert(self, value: float | str, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Reads the text; fails with a usage error."""
        text = str(value)
        parts = _DURATION.findall(text)
        if not parts or "".join(number + unit for number, unit in parts) != text:
            self.fail(f"{text!r} is no duration; write it like 30m, 1h30m or 7d", param, ctx)
        seconds = sum(int(number) * UNITS_S[unit] for number, unit in parts)
        if not 0 < seconds <= VALID_S_MAX:
            self.fail("an invitation is good for a year at most, and for a second at least", param, ctx)
        return float(seconds)


@click.command("invite", epilog="Example:  coterie invite --role work --uses 3 --valid 2h")
@daemon_options
@click.option("--role", "roles", multiple=True, type=click.Choice(ROLES), help="May repeat  [default: submit, work]")
@click.option("--label", "labels", multiple=True, help="Only machines that join with it get this label; may repeat.")
@click.option(
    "--uses", default=1, show_default=True, type=click.IntRange(1, USES_MAX), help="How many machines may join."
)
@click.option("--valid", default="1d", show_default=True, type=Duration(), help="For how long, like 30m or 7d.")
@click.option("--long", is_flag=True, help="A longer token, for a machine with Coterie 0.1.0.")
def invite(
    socket: Path | None,
    as_json: bool,
    roles: tuple[str, ...],
    labels: tuple[str, ...],
    uses: int,
    valid: float,
    long: bool,
) -> None:
    """Print a token with which another machine can join the coterie.

    Whoever has the token can use it: pass it on as you would a password.
    """
    request = {"roles": roles or ("submit", "work"), "labels": labels, "uses": uses, "valid_s": valid}
    client = client_of(socket)
    document = client.invite(request)
    if as_json:
        print_json(document)
        return
    print((long and document.get("long_token")) or document["token"])  # an old daemon knows the long one alone
    machines, allowed = count(document["uses"], "machine"), ", ".join(document["roles"])
    say("on the next machine: coterie join TOKEN && coterie up")
    say(f"the token lets in {machines}, as {allowed}, until {document['expires_at']}")
    if client.network()["verdict"]["reach"] in ("nearby", "nobody"):
        say("only machines near this one can find it now: see coterie network status")


@click.group("recovery", cls=CommandGroup)
def recovery() -> None:
    """Make a key for the day when all admins are lost."""


@recovery.command("new", epilog="Example:  coterie recovery new > /media/usb/office-recovery.txt")
@daemon_options
def new(socket: Path | None, as_json: bool) -> None:
    """Print a recovery key: a token without an end, for one machine.

    Who joins with it is an admin, right before this machine: on the first admin's machine it is one that can remove
    all others. So keep it off all machines, on paper.
    """
    document = client_of(socket).make_recovery_key()
    if as_json:
        print_json(document)
        return
    print(document["token"])
    tell_recovery_key()


for command in (drain, renew, remove, replace, role, heir):
    peer.add_command(command)
