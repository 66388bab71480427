"""`coterie init`, `coterie join` and `coterie peer renew`: make this machine a member."""

import shlex
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click
from click.core import ParameterSource

from coterie.cli.options import AdvisedCommand, config_option, data_dir_option, json_option
from coterie.cli.render.output import print_error, print_json, say
from coterie.system.locations import default_data_dir, usual_config_files
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.app.founding import Founding
    from coterie.settings.settings import Settings

TOKEN_CHARS_MAX = 1024 * 1024
LOOPBACK: Final = ("/ip4/127.", "/ip6/::1/")


@click.command(
    "init",
    cls=AdvisedCommand,
    advice=("init takes no arguments", "use --name to name the coterie: coterie init --name office"),
    epilog="Example:  coterie init --name office",
)
@json_option
@click.option("--name", default="home", show_default=True, help="Name of the coterie.")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    metavar="DIR",
    envvar="COTERIE_DATA_DIR",
    help="Data directory  [default: from the settings]",
)
@config_option
def init(as_json: bool, name: str, data_dir: Path | None, config: Path | None) -> None:
    """Create a coterie with this machine as its admin.

    Generates this machine's key. Does not need a daemon.
    """
    from coterie.app.founding import found, found_with_recovery_key

    settings = _settings(config)
    directory = data_dir or (settings.data_dir if settings else default_data_dir())
    recovery_key = ""
    if as_json or sys.stderr.isatty():  # Otherwise the recovery key could end up in a script's log.
        membership, recovery_key = found_with_recovery_key(directory, name)
    else:
        membership = found(directory, name)
    show_founding(membership, directory, as_json, "created", settings, recovery_key)


def _settings(config: Path | None) -> "Settings | None":
    """Load the daemon's settings. If the default ones are invalid, print the error and return None."""
    from coterie.settings.settings import load_settings

    try:
        return load_settings(config)
    except UserError as error:
        if config is not None:
            raise
        print_error(error, as_json=False)
        return None


def show_founding(
    membership: "Founding",
    data_dir: Path,
    as_json: bool,
    verb: str,
    settings: "Settings | None",
    recovery_key: str = "",
) -> None:
    """Print the result of `init` or `join`, and how the daemon will use the network."""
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
    print(membership.peer)
    coterie = f"{membership.coterie_name or 'a coterie'} ({membership.coterie})"
    say(f"{verb} {coterie}; roles: {', '.join(membership.roles)}; data directory: {data_dir}")
    if settings is not None:
        tell_reach(settings, file=click.get_current_context().params["config"])
    if recovery_key:
        say(recovery_key)
        tell_recovery_key()
    elif verb == "created":
        say("once the daemon is running, create a recovery key in case all admins are lost: coterie recovery new")
    if membership.used_recovery_key:
        say("that recovery key is now used up; once the daemon is running, create another: coterie recovery new")
    say(f"next: {_start_command()}")


def tell_recovery_key() -> None:
    """Explain how to store and use the recovery key that was just printed."""
    say("this recovery key is shown only once: write it down and store it safely")
    say("use it on any machine to regain admin access if all admins are lost: coterie join KEY && coterie up")


def _start_command() -> str:
    """Return `coterie up` with the --config and --data-dir options of the current command."""
    context = click.get_current_context()
    explicit_names = (
        name for name in ("config", "data_dir") if context.get_parameter_source(name) is ParameterSource.COMMANDLINE
    )
    options = (f" --{name.replace('_', '-')} {shlex.quote(str(context.params[name]))}" for name in explicit_names)
    return "coterie up" + "".join(options)


@click.command("join", epilog="Example:  coterie invite | ssh other-machine coterie join -")
@json_option
@click.argument("token", metavar="TOKEN", nargs=-1, required=True)
@data_dir_option
@config_option
@click.option("--name", help="Name of this peer  [default: the hostname]")
@click.option("--label", "labels", multiple=True, help="Offer this runs-on label (repeatable).")
@click.option("--slots", type=int, help="Maximum number of concurrent tasks.")
def join(as_json: bool, token: tuple[str, ...], config: Path | None, **options: object) -> None:
    """Join a coterie with a token from `coterie invite`.

    TOKEN may be quoted, split by whitespace, or pasted with surrounding text. Use `-` to read it from stdin, which
    keeps it out of the process list and shell history. Does not need a daemon.
    """
    from coterie.app import founding
    from coterie.settings.settings import load_settings
    from coterie_protocols.membership.invitation import holds_token

    settings = load_settings(
        config, {key: value for key, value in options.items() if value is not None and value != ()}
    )
    if len(token) > 1 and holds_token(token[0]):
        raise UserError("expected only a TOKEN", "use --name NAME to name this machine")
    text = read_token() if token == ("-",) else " ".join(token)
    if not text.strip():
        raise UserError("the token is empty", "paste the token printed by `coterie invite`")
    labels = settings.offered_labels()
    joined = founding.join(settings.data_dir, text, settings.given_name, labels, settings.slots)
    show_founding(joined, settings.data_dir, as_json, "joined" if joined.is_let_in else "invited to", settings)


@click.command("renew", epilog="Example:  coterie down && coterie peer renew && coterie up")
@json_option
@click.argument("token", metavar="[TOKEN]", nargs=-1)
@data_dir_option
@config_option
@click.option("--name", help="Name of this peer  [default: the hostname]")
def renew(as_json: bool, token: tuple[str, ...], config: Path | None, data_dir: Path | None, name: str | None) -> None:
    """Give this machine a new key, if another machine has the same one.

    This happens when a disk is cloned, or a backup is restored while the original is still running. Stop the daemon
    first. This machine becomes a new member, and the other one keeps the old key.

    Unless this machine joined as an admin, pass a TOKEN from an admin's `coterie invite`. Use `-` to read it from
    stdin.
    """
    from coterie.app import renewing
    from coterie.settings.settings import load_settings

    overrides = {"data_dir": data_dir, "name": name}
    settings = load_settings(config, {key: value for key, value in overrides.items() if value is not None})
    text = read_token() if token == ("-",) else " ".join(token)
    renewed = renewing.renew(settings.data_dir, text, settings.given_name, settings.offered_labels(), settings.slots)
    show_founding(renewed, settings.data_dir, as_json, "invited to", settings)


def read_token() -> str:
    """Read the token from stdin, with a prompt if it is a terminal."""
    if sys.stdin.isatty():
        say("paste the token, then press Enter and Ctrl-D")
    return sys.stdin.read(TOKEN_CHARS_MAX)


def tell_reach(settings: "Settings", subject: str = "`coterie up` will do", file: Path | None = None) -> None:
    """Print how the daemon will use the network, and the setting that disables each behavior."""
    is_open = not all(address.startswith(LOOPBACK) for address in settings.listen)
    behaviors = {
        f"listen on {', '.join(settings.listen)}": "listen: [/ip4/127.0.0.1/tcp/7411]" if is_open else "",
        "ask the router to forward that port": "port_mapping: false" if is_open and settings.port_mapping else "",
        "advertise itself on the local network": "local_discovery: false"
        if is_open and settings.local_discovery
        else "",
        "discover members through public IPFS nodes": "public_network: false"
        if settings.speaks_with_strangers()
        else "",
    }
    enabled = {behavior: opt_out for behavior, opt_out in behaviors.items() if opt_out}
    if not enabled:
        return
    width = max(map(len, enabled))
    say(f"{subject} the following; to disable an item, use the setting next to it:")
    for behavior, opt_out in enabled.items():
        say(f"  {behavior.ljust(width)}  {opt_out}")
    say(f"settings are read from {file or next(iter(usual_config_files()))}; see `coterie config`")
