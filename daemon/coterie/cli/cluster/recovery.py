"""`coterie recovery`: create recovery keys, and explain how to continue after machines were lost."""

import shlex
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from coterie.cli.cluster.init import LOOPBACK, RECOVERY_KEY_LABEL, print_recovery_key_advice
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.output import print_json, print_raw, print_text
from coterie.cli.render.terminal_text import flatten_line
from coterie.formats.humanize import format_names

if TYPE_CHECKING:
    from coterie.formats.documents import MemberDocument, RecoveryDocument, StatusDocument

ONLINE_STATES: Final = ("self", "alive")
ADDRESSES_MAX: Final = 4
VOTERS_MAX: Final = 5


class Procedure(NamedTuple):
    """One way to recover: when and where it applies, and its shell commands."""

    title: str
    commands: Sequence[str]


@click.group("recovery", cls=CommandGroup)
def recovery() -> None:
    """Create a recovery key, and recover from the loss of admins or voters."""


@recovery.command("new", epilog="Example:  coterie recovery new > /media/usb/office-recovery.txt")
@daemon_options
def new(socket: Path | None, as_json: bool) -> None:
    """Print a recovery key: a single-use token that never expires.

    A machine that joins with it becomes an admin that ranks just above this one. A key created on the highest-ranking
    admin can therefore remove all other admins. Store it offline, for example on paper.
    """
    document: RecoveryDocument = get_client(socket).post("/v1/members/recovery")
    if as_json:
        print_json(document)
        return
    print_recovery_key_advice()
    print((RECOVERY_KEY_LABEL if sys.stdout.isatty() else "") + document["token"])


@recovery.command("status", epilog="Example:  coterie recovery status")
@daemon_options
def status(socket: Path | None, as_json: bool) -> None:
    """Show which machines are offline, and the commands to run if they are lost for good.

    This command changes nothing.
    """
    client = get_client(socket)
    status = client.status()
    members = [member for member in client.members()["members"] if not member["is_temporary"]]
    voters = client.list_voters()["voters"]
    lacks_voter = not all(voter["reachable"] for voter in voters)
    procedures = list(plan_recovery(status, members, lacks_voter=lacks_voter))
    offline = [member["name"] for member in members if not _is_online(member)]
    if as_json:
        documents = [{"title": title, "commands": list(commands)} for title, commands in procedures]
        print_json({"schema": "coterie.recovery-status/1", "offline": offline, "procedures": documents})
        return
    if removal := status["unverified_removal"]:
        print_text(flatten_line(removal))
        print_text(
            "This machine cannot verify that, so it still runs jobs. Ask the other machine's owner to confirm it."
        )
        _print_procedures(procedures)
        return
    admins = [member["name"] for member in members if "admin" in member["roles"]]
    print_text(flatten_line(f"admins: {format_names(admins)}"))
    if offline:
        print_text(flatten_line(f"offline: {format_names(offline)}"))
    if status["lacks_history"]:
        print_text("this machine has lost its history; other machines resend it when they connect")
        print_text("If none does, set the shared secrets, environment rules and repositories again after the recovery.")
    elif not offline and not lacks_voter:
        print_text("all machines are online, so there is nothing to recover")
        if voters and voters[0]["peer"] != status["peer"]:  # only the first voter knows that it has lost its history
            print_text(
                flatten_line(f"If results stay provisional, run on {voters[0]['name']}: coterie recovery status")
            )
        return
    if offline or status["lacks_history"]:
        print_text("Start the other machines if you can. If none will return, choose one of these procedures.")
    else:
        print_text("All machines are online. A voter that was removed is normally replaced automatically, in seconds.")
        print_text("If this message persists, choose one of these procedures.")
    print_text("Then run this command again, because one procedure may not be enough if several machines are lost.")
    _print_procedures(procedures)


def _print_procedures(procedures: Sequence[Procedure]) -> None:
    for title, commands in procedures:
        print_text(f"\n{flatten_line(title)}:")
        for command in commands:
            print_raw(f"    {flatten_line(command)}")


def plan_recovery(
    status: "StatusDocument", members: Sequence["MemberDocument"], *, lacks_voter: bool
) -> Iterator[Procedure]:
    """Yield the procedures that apply if the offline members do not return, the least disruptive one first.

    `lacks_voter` is whether any voter is unreachable, even if the others seem to form a quorum.
    """
    if status["unverified_removal"]:  # every other procedure would split the coterie
        yield Procedure("To rejoin with a new invitation TOKEN", ["coterie down", "coterie join --replace -d TOKEN"])
        return
    online = [member for member in members if _is_online(member)]
    offline = [member for member in members if not _is_online(member)]
    admins = [member["name"] for member in online if "admin" in member["roles"]]
    lost_admins = [member for member in offline if "admin" in member["roles"]]
    voters = " ".join([member["peer"] for member in online if "work" in member["roles"]][:VOTERS_MAX])
    force = [f"coterie voters set {voters} --force"]
    if admins and voters and status["missing_voters"]:
        yield Procedure(f"To regain a quorum, on {admins[0]}", force)
    if admins and offline:
        yield Procedure(f"To remove the machines that are lost, on {admins[0]}", _list_removals(offline))
    # A member learns that another voter was restored only by asking for its vote.
    if admins and voters and lacks_voter and not status["missing_voters"]:
        yield Procedure(f"Only if results stay provisional because a voter was restored, on {admins[0]}", force)
    if not lost_admins:
        return
    addresses = sorted(status["addresses"], key=lambda address: address.startswith(LOOPBACK))[:ADDRESSES_MAX]
    yield Procedure(
        "With a recovery KEY, on a machine that is not a member yet, while this daemon keeps running",
        [
            f"coterie config set bootstrap {shlex.join(addresses)}",
            "coterie join -d KEY",
            *_list_removals(lost_admins),
            "coterie recovery new",
        ],
    )
    yield _plan_promotion(status, addresses, lost_admins)
    yield Procedure(
        "With a backup FILE of a lost admin, on a machine that is not a member yet",
        ["coterie restore FILE", "coterie up -d"],
    )
    if not admins:
        yield Procedure(
            "With neither, start a new coterie on this machine, without the old runs, shared secrets and repositories",
            ["coterie down", "coterie init --replace", "coterie up -d"],
        )


def _plan_promotion(
    status: "StatusDocument", addresses: Sequence[str], lost_admins: Sequence["MemberDocument"]
) -> Procedure:
    """Use the key in a temporary daemon that promotes this machine. A key admits only a peer that is not a member."""
    variables = {
        "COTERIE_DATA_DIR": f"{status['data_dir']}/recovery",
        "COTERIE_SOCKET": f"{status['data_dir']}/recovery/socket",
        "COTERIE_NAME": "recovery",
        "COTERIE_SLOTS": "0",
        "COTERIE_LISTEN": "/ip4/127.0.0.1/tcp/0",
        "COTERIE_BOOTSTRAP": ",".join(addresses),
    }
    return Procedure(
        "With a recovery KEY and no other machine, in a new shell on this one",
        [
            *(f"export {name}={shlex.quote(value)}" for name, value in variables.items()),
            "coterie join -d KEY",
            f"coterie peer role {status['peer']} --add admin submit work",
            f"coterie peer heir {status['peer']}",
            *_list_removals(lost_admins),
            "coterie recovery new",
            "coterie leave",
            "coterie down",
        ],
    )


def _list_removals(members: Sequence["MemberDocument"]) -> list[str]:
    """Return the commands that remove members. They use IDs, because a replacement often has the same name."""
    return [f"coterie peer remove {member['peer']}  # {member['name']}" for member in members]


def _is_online(member: "MemberDocument") -> bool:
    return member["state"] in ONLINE_STATES
