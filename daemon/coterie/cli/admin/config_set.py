"""`coterie config set` and `coterie config unset`."""

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from coterie.cli.options import config_option, get_client
from coterie.cli.render.output import print_message
from coterie.formats.documents import SettingsStatusDocument, SharedSettingsDocument
from coterie.system.locations import ENVIRONMENT_PREFIX
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client

STDIN_CHARS_MAX: Final = 65_536

_shared_option = click.option("--shared", is_flag=True, help="Change the setting for the whole coterie.")


@click.command(
    "set",
    epilog="""\b
Example:  coterie config set slots 4
          coterie config set keep.days 14d
          coterie config set labels gpu large
          coterie config set --shared notify - < url.txt""",
)
@click.argument("name")
@click.argument("values", metavar="VALUE...", nargs=-1)
@_shared_option
@config_option
def set_(name: str, values: tuple[str, ...], shared: bool, config: Path | None) -> None:
    """Change a setting in the settings file.

    NAME may refer to a nested key, as in keep.days. VALUE is YAML or plain text, and several values form a list. An
    invalid value leaves the file unchanged.

    With --shared, an admin sets notify, pings, run_links.url, run_links.sign_in or webhook_secret for all servers, or
    action_url for all machines. A machine's own value wins. The VALUE - is then read from standard input.
    """
    from coterie.settings.editing import set_setting
    from coterie.settings.settings import find_settings_path, redact_setting

    if not values:
        name, equals, value = name.partition("=")
        if not equals:
            name = redact_setting(name, is_valid=False)
            raise UserError(f"no value was given for {name}", f"to restore the default: coterie config unset {name}")
        values = (value,)
    if shared:
        if values == ("-",) and not (values := (sys.stdin.read(STDIN_CHARS_MAX).strip(),))[0]:
            raise UserError("standard input has no value", "for example: coterie config set --shared notify - < FILE")
        _change_shared(_normalize_name(name), () if values == ("null",) else values)
        return
    path, name = find_settings_path(config), _normalize_name(name)
    set_setting(path, name, values)
    print_message(f"set {name} in {path}")
    _report_effect(path, name)


@click.command("unset", epilog="Example:  coterie config unset slots")
@click.argument("name")
@_shared_option
@config_option
def unset(name: str, shared: bool, config: Path | None) -> None:
    """Remove a setting from the settings file, so that its default applies."""
    from coterie.settings.editing import unset_setting
    from coterie.settings.settings import find_settings_path

    if shared:
        _change_shared(_normalize_name(name), ())
        return
    path, name = find_settings_path(config), _normalize_name(name)
    unset_setting(path, name)
    print_message(f"{name} now has its default in {path}")
    _report_effect(path, name)


def _change_shared(name: str, values: tuple[str, ...]) -> None:
    document: SharedSettingsDocument = get_client(None).post("/v1/settings/shared", {"name": name, "values": values})
    print_message(f"shared {name}; no daemon needs a restart" if values else f"{name} is no longer shared")
    for setting in document["settings"]:
        if f"{name}.".startswith(f"{setting['name']}."):
            if setting["state"] == "overridden":
                print_message(f"this machine's own value wins; to remove it: coterie config unset {setting['name']}")
            elif setting["state"] == "unused" and not document["servers"]:
                print_message("only servers use it, and no machine is one yet; see: coterie invite --server")


def _normalize_name(name: str) -> str:
    setting, dot, rest = name.strip().rstrip(":").partition(".")
    return setting.lower().replace("-", "_") + dot + rest


def _report_effect(path: Path, name: str) -> None:
    """Say whether the running daemon, if any, has applied the change."""
    from coterie.client.calls.client import DaemonNotRunning

    setting = name.partition(".")[0]
    if (variable := ENVIRONMENT_PREFIX + setting.upper()) in os.environ:
        print_message(f"warning: the environment variable {variable} overrides this setting")
    if setting == "labels":
        print_message("a machine also keeps the labels that it had when it joined; see: coterie status")
    client = get_client(None)
    client.on_warning = lambda _: None  # the messages below are more specific
    try:
        status: SettingsStatusDocument = client.get("/v1/settings/status")
    except DaemonNotRunning:
        return
    except UserError as error:
        print_message(f"cannot ask the daemon whether it needs a restart: {error.message}")
        return
    _warn_about_shared_value(client, setting)
    if Path(status["file"]).resolve() != path.resolve():
        print_message(f"warning: the running daemon reads another file, {status['file']}")
    elif status["error"]:
        print_message(f"warning: the daemon cannot use the file: {status['error']}")
    elif setting in (pending.partition(".")[0] for pending in status["restart_needed"]):
        print_message("to apply the change, run: coterie restart")
    else:
        print_message("the running daemon needs no restart")


def _warn_about_shared_value(client: "Client", setting: str) -> None:
    try:
        shared: SharedSettingsDocument = client.get("/v1/settings/shared")
    except UserError:  # a daemon that has not joined yet has no shared settings
        return
    for item in shared["settings"]:
        if item["name"].partition(".")[0] == setting and item["state"] == "overridden":
            print_message(f"warning: the other machines keep the shared {item['name']}; to replace it, add --shared")
