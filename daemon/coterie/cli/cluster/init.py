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
    advice=("init takes no argument", "what people call the coterie is an option: coterie init --name office"),
    epilog="Example:  coterie init --name office",
)
@json_option
@click.option("--name", default="home", show_default=True, help="What people call the coterie.")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    metavar="DIR",
    envvar="COTERIE_DATA_DIR",
    help="Key, clock, blobs and logs  [default: as the settings say]",
)
@config_option
def init(as_json: bool, name: str, data_dir: Path | None, config: Path | None) -> None:
    """Make this machine's key and found a coterie, of which it is the first member and admin. Needs no daemon."""
    from coterie.app.founding import found, found_with_recovery_key

    settings = _settings(config)
    where = data_dir or (settings.data_dir if settings else default_data_dir())
    recovery_key = ""
    if as_json or sys.stderr.isatty():  # else it might end in the log file of a script
        founding, recovery_key = found_with_recovery_key(where, name)
    else:
        founding = found(where, name)
    show_founding(founding, where, as_json, "founded", settings, recovery_key)


def _settings(config: Path | None) -> "Settings | None":
    """The settings that the daemon will have; None where it will refuse them, which is told."""
    from coterie.settings.settings import load_settings

    try:
        return load_settings(config)
    except UserError as error:
        if config is not None:
            raise
        print_error(error, as_json=False)
        return None


def show_founding(
    founding: "Founding",
    data_dir: Path,
    as_json: bool,
    verb: str,
    settings: "Settings | None",
    recovery_key: str = "",
) -> None:
    """Tells what `init` or `join` did, and what the daemon will do with the settings."""
    if as_json:
        print_json(
            {
                "schema": "coterie.founding/1",
                "peer": founding.peer,
                "coterie": founding.coterie,
                "coterie_name": founding.coterie_name,
                "roles": list(founding.roles),
                "data_dir": str(data_dir),
                **({"recovery_key": recovery_key} if recovery_key else {}),
            }
        )
        return
    print(founding.peer)
    coterie = f"{founding.coterie_name or 'a coterie'} ({founding.coterie})"
    say(f"{verb} {coterie} as {', '.join(founding.roles)}, in {data_dir}")
    if settings is not None:
        tell_reach(settings, file=click.get_current_context().params["config"])
    if recovery_key:
        say(recovery_key)
        tell_recovery_key()
    elif verb == "founded":
        say("for the day when all admins are lost, once the daemon runs: coterie recovery new")
    if founding.used_recovery_key:
        say("that recovery key is used up; make the next one, once the daemon runs: coterie recovery new")
    say(f"next: {_start_command()}")


def tell_recovery_key() -> None:
    """Says what to do with a recovery key that was just printed."""
    say("this is a recovery key: keep it on paper, it is shown only now")
    say("should all admins be lost, it makes any machine one: coterie join KEY && coterie up")


def _start_command() -> str:
    """`coterie up`, with the options of this command that say where it put the data."""
    context = click.get_current_context()
    given = (
        name for name in ("config", "data_dir") if context.get_parameter_source(name) is ParameterSource.COMMANDLINE
    )
    options = (f" --{name.replace('_', '-')} {shlex.quote(str(context.params[name]))}" for name in given)
    return "coterie up" + "".join(options)


@click.command("join", epilog="Example:  coterie invite | ssh other-machine coterie join -")
@json_option
@click.argument("token", metavar="TOKEN", nargs=-1, required=True)
@data_dir_option
@config_option
@click.option("--name", help="What people call this peer  [default: the host's name]")
@click.option("--label", "labels", multiple=True, help="A label of runs-on that this machine serves; may repeat.")
@click.option("--slots", type=int, help="How many tasks run here at a time.")
def join(as_json: bool, token: tuple[str, ...], config: Path | None, **given: object) -> None:
    """Join a coterie with a token from `coterie invite`. Needs no daemon.

    TOKEN may stand in quotes, in pieces, or in the sentence that it came in.

    `-` reads it from standard input: the list of processes and the shell's history do not show it then.
    """
    from coterie.app import founding
    from coterie.settings.settings import load_settings
    from coterie_protocols.membership.invitation import holds_token

    settings = load_settings(config, {key: value for key, value in given.items() if value is not None and value != ()})
    if len(token) > 1 and holds_token(token[0]):
        raise UserError("TOKEN is all that it takes", "what people call this machine is an option: --name NAME")
    text = read_token() if token == ("-",) else " ".join(token)
    if not text.strip():
        raise UserError("the token is empty", "paste what `coterie invite` printed")
    labels = settings.offered_labels()
    joined = founding.join(settings.data_dir, text, settings.given_name, labels, settings.slots)
    show_founding(joined, settings.data_dir, as_json, "joined" if joined.is_let_in else "invited to", settings)


@click.command("renew", epilog="Example:  coterie down && coterie peer renew && coterie up")
@json_option
@click.argument("token", metavar="[TOKEN]", nargs=-1)
@data_dir_option
@config_option
@click.option("--name", help="What people call this peer  [default: the host's name]")
def renew(as_json: bool, token: tuple[str, ...], config: Path | None, data_dir: Path | None, name: str | None) -> None:
    """Give this machine a key of its own, where another one has the same. The daemon must be stopped.

    So it is after a disk was cloned, or a backup restored while its original still runs. The machine becomes a new
    member; the other one keeps the old key. Where this machine did not join as an admin, an admin's `coterie invite`
    prints the TOKEN; `-` reads it from standard input.
    """
    from coterie.app import renewing
    from coterie.settings.settings import load_settings

    given = {"data_dir": data_dir, "name": name}
    settings = load_settings(config, {key: value for key, value in given.items() if value is not None})
    text = read_token() if token == ("-",) else " ".join(token)
    renewed = renewing.renew(settings.data_dir, text, settings.given_name, settings.offered_labels(), settings.slots)
    show_founding(renewed, settings.data_dir, as_json, "invited to", settings)


def read_token() -> str:
    """The token from standard input; who types there is told how."""
    if sys.stdin.isatty():
        say("paste the token, then press Enter and Ctrl-D")
    return sys.stdin.read(TOKEN_CHARS_MAX)


def tell_reach(settings: "Settings", who: str = "`coterie up` will do", file: Path | None = None) -> None:
    """Says what the daemon does with these settings, and which setting turns each of it off."""
    is_open = not all(address.startswith(LOOPBACK) for address in settings.listen)
    ways = {
        f"listen on {', '.join(settings.listen)}": "listen: [/ip4/127.0.0.1/tcp/7411]" if is_open else "",
        "ask the router to forward that port": "port_mapping: false" if is_open and settings.port_mapping else "",
        "show itself on the local network": "local_discovery: false" if is_open and settings.local_discovery else "",
        "look for members by public IPFS nodes": "public_network: false" if settings.speaks_with_strangers() else "",
    }
    told = {way: off for way, off in ways.items() if off}
    if not told:
        return
    width = max(map(len, told))
    say(f"{who} this; the setting beside it turns it off:")
    for way, off in told.items():
        say(f"  {way.ljust(width)}  {off}")
    say(f"settings are kept in {file or next(iter(usual_config_files()))}; `coterie config` explains them")
