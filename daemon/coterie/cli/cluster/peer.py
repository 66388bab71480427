"""`coterie peer` and `coterie invite`: list members and create invitations."""

import sys
from pathlib import Path

import click

from coterie.cli.cluster.drain import drain
from coterie.cli.cluster.init import renew
from coterie.cli.cluster.member_tables import print_details, print_overview
from coterie.cli.cluster.membership import ROLES, heir, remove, replace, role
from coterie.cli.cluster.servers import advise_on_invited_server, build_invitation_request, grant_option
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.formatting import format_count, format_local_time, map_peer_names
from coterie.cli.render.output import print_json, print_message, print_success, print_text

USES_MAX = 1_000_000
VALID_S_MAX = 366 * 86_400


@click.group("peer", cls=CommandGroup)
def peer() -> None:
    """Add, list, drain and remove machines, and change their roles."""


@peer.command("list", epilog="Example:  coterie peer list --json | jq -r '.members[].peer'")
@daemon_options
@click.option("--all", "with_former", is_flag=True, help="Show IDs, resources, all labels, and former machines.")
def list_(socket: Path | None, as_json: bool, with_former: bool) -> None:
    """List the machines as this one sees them, starting with itself."""
    document = get_client(socket).members()
    if as_json:
        print_json(document)
        return
    if sys.stdout.isatty() and not with_former:
        print_overview(document["members"])
    else:
        print_details(document, with_former)
    names = map_peer_names(document)
    for shared in document["shared_invitations"]:
        print_text(_format_overused_invitation(shared["uses"], [names[peer] for peer in shared["members"]]))


def _format_overused_invitation(uses: int, names: list[str]) -> str:
    limit = "1 machine" if uses == 1 else f"{uses} machines"
    return f"an invitation for {limit} admitted {len(names)} during a network partition: {', '.join(names)}"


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
@click.option("--temporary", is_flag=True, help="Invite machines that only work, and are removed once they vanish.")
@grant_option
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
@click.option("--long", is_flag=True, expose_value=False, help="Has no effect.")
def invite(
    socket: Path | None,
    as_json: bool,
    server: bool,
    temporary: bool,
    privileges: tuple[str, ...],
    roles: tuple[str, ...],
    labels: tuple[str, ...],
    uses: int,
    valid: float,
) -> None:
    """Print a token that lets another machine join.

    Anyone who has the token can use it, so treat it like a password.

    A temporary machine gets only the files of unfinished runs that it may take, unless you add --grant. With `files`,
    it also gets logs and the caches and artifacts of other runs, and takes `workflow_run` jobs. With `protected`, it
    takes protected jobs. With `state`, it reads all named states, and takes jobs that have one. With `secrets`, it
    decrypts all shared secrets. Without that, it takes no job that reads one, no run with local secrets of an
    environment, and no job with actions if the shared `action_url` has a login. Machines with 0.7.0 withhold nothing,
    so while there is one, --temporary requires `--grant all`.
    """
    request = build_invitation_request(labels, server=server, temporary=temporary, privileges=privileges)
    request |= {"uses": uses, "valid_s": valid}
    client = get_client(socket)
    document = client.invite({**request, "roles": roles} if roles else request)
    if as_json:
        print_json(document)
        return
    machines, allowed = format_count(document["uses"], "machine"), ", ".join(document["roles"])
    admitted = "1 server" if server else f"{machines} with the roles {allowed}"
    print_success(f"the token admits {admitted}, and expires at {format_local_time(document['expires_at'])}")
    print(document["token"], flush=True)
    print_message("on the new machine: coterie join -d TOKEN")
    if server:
        advise_on_invited_server(client)
    elif not temporary:
        print_message("for a machine that stays on, so that laptops can sleep: coterie invite --server")
    if client.network()["verdict"]["reach"] in ("nearby", "nobody"):
        print_message(
            "this machine is currently reachable only from the local network, if at all; to invite a machine "
            "elsewhere, first follow `coterie network status`, or add a relay "
            '(see "Run a relay" in docs/operation/network.md)'
        )


for command in (drain, renew, remove, replace, role, heir):
    peer.add_command(command)
