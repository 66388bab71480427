"""`coterie init`, `coterie join` and `coterie peer renew`: make this machine a member."""

import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from coterie.cli.options import AdvisedCommand, config_option, data_dir_option, format_location_options, json_option
from coterie.cli.render.output import (
    print_error,
    print_for_scripts,
    print_json,
    print_message,
    print_success,
)
from coterie.system.locations import get_default_data_dir
from coterie.system.owner_activity import is_portable, list_batteries
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.app.init_and_join import MembershipRecord
    from coterie.formats.documents import StatusDocument
    from coterie.settings.settings import Settings

DEFAULT_NAME: Final = "home"
TOKEN_CHARS_MAX = 1024 * 1024
RECOVERY_KEY_LABEL: Final = "RECOVERY-KEY-KEEP-SECRET:"
"""Distinguishes a recovery key from an invitation. All releases ignore text before a token."""
LOOPBACK: Final = ("/ip4/127.", "/ip6/::1/")
_replace_option = click.option(
    "--replace", is_flag=True, help="Move an existing key and history to former-DATE in the data directory."
)


@click.command(
    "init",
    cls=AdvisedCommand,
    advice=("init takes no arguments", "use --name to name the coterie: coterie init --name office"),
    epilog="Example:  coterie init --name office",
)
@json_option
@click.option("--name", default=DEFAULT_NAME, show_default=True, help="Name of the coterie.")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    metavar="DIR",
    envvar="COTERIE_DATA_DIR",
    help="Data directory  [default: from the settings]",
)
@config_option
@_replace_option
def init(as_json: bool, name: str, data_dir: Path | None, config: Path | None, replace: bool) -> None:
    """Create a coterie with this machine as its admin.

    Generates this machine's key. Does not need a daemon.
    """
    settings = _try_load_settings(config)
    directory = data_dir or (settings.data_dir if settings else get_default_data_dir())
    create_coterie(name, directory, settings, as_json, start_over=replace)


def create_coterie(
    name: str, directory: Path, settings: "Settings | None", as_json: bool, *, start_over: bool = False
) -> None:
    """Create a coterie in the data directory, and print the result."""
    from coterie.app.init_and_join import init_coterie, init_coterie_with_recovery_key

    recovery_key = ""
    if as_json or sys.stderr.isatty():  # Otherwise the recovery key could end up in a script's log.
        membership, recovery_key = init_coterie_with_recovery_key(directory, name, start_over=start_over)
    else:
        membership = init_coterie(directory, name, start_over=start_over)
    _print_membership(membership, directory, as_json, recovery_key)
    if as_json:
        return
    print_success(f"created the coterie {membership.coterie_name}, with this machine as its admin")
    if recovery_key:
        print_recovery_key_advice()
        print_message(f"\n{RECOVERY_KEY_LABEL}{recovery_key}\n")
    else:
        print_message(
            "once the daemon is running, create a recovery key in case all admins are lost: coterie recovery new"
        )
    _print_advice(membership, settings)


def _try_load_settings(config: Path | None) -> "Settings | None":
    """Load the daemon's settings.

    If `config` is None and the settings are invalid, print the error and return None.
    """
    from coterie.settings.settings import load_settings

    try:
        return load_settings(config)
    except UserError as error:
        if config is not None:
            raise
        print_error(error, as_json=False)
        return None


def _print_membership(membership: "MembershipRecord", data_dir: Path, as_json: bool, recovery_key: str = "") -> None:
    """Print the result of `init` or `join` for scripts."""
    if as_json:
        print_json(
            {
                "schema": "coterie.founding/1",
                "peer": membership.peer,
                "coterie": membership.coterie,
                "coterie_name": membership.coterie_name,
                "roles": list(membership.roles),
                "data_dir": str(data_dir),
                **({"recovery_key": recovery_key} if recovery_key else {}),
            }
        )
        return
    print_for_scripts(membership.peer)


def _announce_invitation(membership: "MembershipRecord") -> None:
    coterie = membership.coterie_name or "a coterie"
    if membership.is_admitted:
        print_success(f"joined {coterie}")
    else:
        print_success(f"invited to {coterie}; this machine joins when its daemon reaches another one")


def _announce_join(socket: Path, status: "StatusDocument") -> None:
    from coterie.client.calls.client import Client
    from coterie.formats.humanize import format_names

    others = [member["name"] for member in Client(socket).members()["members"][1:] if member["connected"]]
    connections = f", and connected to {format_names(others)}" if others else ""
    print_success(f"joined {status['coterie_name']} as {status['name']}{connections}")


def _print_advice(membership: "MembershipRecord", settings: "Settings | None") -> None:
    """Say how the daemon uses the network, and what to do next."""
    if settings is not None:
        print_network_exposure(settings, file=click.get_current_context().params["config"])
    if settings is not None and not settings.pause.on_battery and list_batteries():
        print_message("to take no jobs while this machine is on battery: coterie config set pause.on_battery true")
    if membership.used_recovery_key:
        print_message(
            "the recovery key makes this machine an admin, and is now used up; "
            "once the daemon is running, create another: coterie recovery new"
        )
    if not click.get_current_context().params.get("detach"):
        print_message(f"next: coterie up -d{format_location_options()}")


def print_recovery_key_advice() -> None:
    """Explain the recovery key that is printed next."""
    print_message("the recovery key below restores admin access if all admin machines are lost: coterie join KEY")
    print_message("it is shown only once, so store it safely; it is not an invitation (for that: coterie invite)")


@click.command("join", epilog="Example:  coterie join -d -")
@json_option
@click.argument("token", metavar="TOKEN", nargs=-1, required=True)
@data_dir_option
@config_option
@click.option("--name", help="Name of this machine  [default: the hostname]")
@click.option("--label", "labels", multiple=True, help="Offer this runs-on label (repeatable).")
@click.option("--slots", type=int, help="Maximum number of concurrent tasks.")
@click.option("--detach", "-d", is_flag=True, help="Also start the daemon in the background.")
@click.option("--yes", "-y", is_flag=True, help="Use a recovery key without asking.")
@_replace_option
def join(
    as_json: bool,
    token: tuple[str, ...],
    config: Path | None,
    detach: bool,
    yes: bool,
    replace: bool,
    **options: object,
) -> None:
    """Join a coterie with a token from `coterie invite`.

    TOKEN may be quoted, split by whitespace, or pasted with surrounding text. Use `-` to read it from stdin, which
    keeps it out of the process list and shell history. Does not need a daemon.
    """
    from coterie.app import init_and_join
    from coterie.settings.settings import load_settings
    from coterie_protocols.membership.invitation import NEVER_EXPIRES_MS, contains_token

    overrides = {key: value for key, value in options.items() if value is not None and value != ()}
    settings = load_settings(config, overrides)
    if len(token) > 1 and contains_token(token[0]):
        raise UserError("expected only a TOKEN", "use --name NAME to name this machine")
    text = read_token() if token == ("-",) else " ".join(token)
    if not text.strip():
        raise UserError("the token is empty", "paste the token printed by `coterie invite`")
    if not yes and sys.stdin.isatty() and init_and_join.read_token(text).certificate.expires_ms == NEVER_EXPIRES_MS:
        print_message("this is a recovery key, not an invitation: it works once, and makes this machine an admin")
        if not click.confirm("Use the recovery key?", err=True):
            raise UserError("the recovery key was not used", "to add a machine, run on an admin: coterie invite")
    labels = settings.list_offered_labels()
    joined = init_and_join.join(
        settings.data_dir, text, settings.explicit_name, labels, settings.slots, start_over=replace
    )
    _print_membership(joined, settings.data_dir, as_json)
    if detach:
        from coterie.cli.admin.detach import start_in_background

        start_in_background(config, overrides, announce=partial(_announce_join, settings.socket))
    if as_json:
        return
    if not detach:
        _announce_invitation(joined)
    if replace:
        print_message(
            "this machine has a new key; if `coterie peer list` still shows its old one, which may be a voter, "
            "run as an admin: coterie peer remove NAME"
        )
    _print_advice(joined, settings)
    _advise_new_member(joined, settings, is_running=detach)


def _advise_new_member(joined: "MembershipRecord", settings: "Settings", *, is_running: bool) -> None:
    from coterie.cli.cluster.servers import warn_about_voters
    from coterie.client.calls.client import find_client

    if joined.is_invited_server:
        print_message("this machine becomes a server when an admin's machine is next online; see: coterie peer list")
    elif joined.is_temporary:
        print_message("this machine is temporary: it is removed once it has been offline for 15 minutes")
    elif (
        not (is_running and warn_about_voters(find_client(settings.socket)))
        and "work" in joined.roles
        and is_portable()
    ):
        print_message(
            "warning: this machine has a battery and may become a voter, so deployments could wait while it sleeps\n"
            "hint: run `coterie doctor`, or name the machines that stay on, as an admin: coterie voters set NAME..."
        )


@click.command("renew", epilog="Example:  coterie down && coterie peer renew && coterie up")
@json_option
@click.argument("token", metavar="[TOKEN]", nargs=-1)
@data_dir_option
@config_option
@click.option("--name", help="Name of this machine  [default: the hostname]")
def renew(as_json: bool, token: tuple[str, ...], config: Path | None, data_dir: Path | None, name: str | None) -> None:
    """Give this machine a new key, if another machine has the same one.

    This happens when a disk is cloned, or a backup is restored while the original is still running. Stop the daemon
    first. This machine joins under a new peer ID, and the other one keeps the old key.

    Unless this machine joined as an admin, pass a TOKEN from an admin's `coterie invite`. Use `-` to read it from
    stdin.
    """
    from coterie.app import key_rotation
    from coterie.settings.settings import load_settings

    overrides = {"data_dir": data_dir, "name": name}
    settings = load_settings(config, {key: value for key, value in overrides.items() if value is not None})
    text = read_token() if token == ("-",) else " ".join(token)
    renewed = key_rotation.renew_key(
        settings.data_dir, text, settings.explicit_name, settings.list_offered_labels(), settings.slots
    )
    _print_membership(renewed, settings.data_dir, as_json)
    if not as_json:
        _announce_invitation(renewed)
        _print_advice(renewed, settings)


def read_token() -> str:
    """Read the token from stdin, with a prompt if it is a terminal."""
    if sys.stdin.isatty():
        print_message("paste the token, then press Enter and Ctrl-D")
    return sys.stdin.read(TOKEN_CHARS_MAX)


def print_network_exposure(settings: "Settings", file: Path | None = None) -> None:
    """Print how the daemon will use the network, and the setting that disables each behavior."""
    from coterie.settings.settings import find_settings_path

    is_open = not all(address.startswith(LOOPBACK) for address in settings.listen)
    ipv6 = " and IPv6" if settings.list_optional_listen_addresses() else ""
    behaviors = {
        f"listen on {', '.join(settings.listen)}{ipv6}": "listen: [/ip4/127.0.0.1/tcp/7411]" if is_open else "",
        "ask the router to forward that port": "port_mapping: false" if is_open and settings.port_mapping else "",
        "advertise itself on the local network": "local_discovery: false"
        if is_open and settings.local_discovery
        else "",
        "find machines through public IPFS nodes": "public_network: false" if settings.uses_public_network() else "",
    }
    enabled = {behavior: opt_out for behavior, opt_out in behaviors.items() if opt_out}
    if not enabled:
        return
    width = max(map(len, enabled))
    print_message("the daemon is configured to do the following; to disable an item, use the setting next to it:")
    for behavior, opt_out in enabled.items():
        print_message(f"  {behavior.ljust(width)}  {opt_out}")
    print_message(f"settings are read from {find_settings_path(file)}; see `coterie config`")
