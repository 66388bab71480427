"""`coterie config`."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click

from coterie.cli.admin.config_set import set_, unset
from coterie.cli.options import get_client, json_option
from coterie.cli.render.output import print_json, print_message, print_table
from coterie.formats.documents import SharedSettingsDocument
from coterie_protocols.errors import NotFound, UserError

_BLOCK: Final = re.compile(r"((?:^#.*\n)*)^([a-z]\w*):.*\n(?:^ .*\n)*", re.MULTILINE)
"""One setting in the annotated settings file: its comment, its line, and any list items."""
_NOT_APPLIED: Final = {
    "overridden": "is overridden by this machine's own value",
    "unused": "is meant for machines with other roles",
    "waiting": "arrives when a machine that has it is online",
    "invalid": "is invalid, and is ignored",
}


@dataclass(frozen=True, slots=True)
class ExplainedSetting:
    """A setting from the annotated settings file. `text` is its whole block, including the comment."""

    name: str
    comment: str
    text: str


def _complete(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    return [setting.name for setting in _parse_settings(_render_reference()) if setting.name.startswith(incomplete)]


class ConfigCommand(click.Command):
    """A command with the subcommands `set` and `unset`. Any other argument is the name of a setting."""

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        """Return the context of the subcommand, if the arguments name one."""
        if args and (command := {"set": set_, "unset": unset}.get(args[0])):
            return command.make_context(f"{info_name} {args[0]}", args[1:], parent, **extra)
        if args and args[0] in ("get", "list", "show"):
            args = ["--current", *args[1:]]
        return super().make_context(info_name, args, parent, **extra)


@click.command(
    "config",
    cls=ConfigCommand,
    epilog="""\b
Example:   coterie config isolation
           coterie config set slots 4
           coterie config unset slots
           coterie config --current""",
)
@json_option
@click.argument("names", nargs=-1, metavar="[NAME]...", shell_complete=_complete)
@click.option("--current", is_flag=True, help="Print the effective values and the source of each.")
@click.option("--config", "file", type=click.Path(path_type=Path), metavar="FILE", help="YAML settings file.")
def config(as_json: bool, names: Sequence[str], current: bool, file: Path | None) -> None:
    """Print or change settings.

    Prints all settings with their defaults and descriptions, or only each NAME. `config set NAME VALUE` and `config
    unset NAME` change the settings file: ~/.config/coterie/coterie.yaml, or /etc/coterie/coterie.yaml for the system
    daemon. Only shared settings need a running daemon.
    """
    text = _render_reference()
    selected = _select_settings(list(_parse_settings(text)), names)
    if current or file is not None:
        _print_current(selected, file, as_json)
    elif as_json:
        import yaml

        defaults = yaml.safe_load(text)
        _print_document(
            [{"name": setting.name, "default": defaults[setting.name], **_describe(setting)} for setting in selected]
        )
    else:
        print("\n".join(setting.text.rstrip() for setting in selected) if names else text.rstrip())


def _render_reference() -> str:
    from coterie.settings.reference import render_reference

    return render_reference()


def _parse_settings(text: str) -> Iterator[ExplainedSetting]:
    for match in _BLOCK.finditer(text):
        comment = " ".join(line.removeprefix("#").strip() for line in match[1].splitlines())
        yield ExplainedSetting(match[2], comment, match[0])


def _select_settings(settings: Sequence[ExplainedSetting], names: Sequence[str]) -> Sequence[ExplainedSetting]:
    by_name = {setting.name: setting for setting in settings}
    for name in names:
        if name not in by_name:
            import difflib

            from coterie.settings.settings import redact_setting

            name = redact_setting(name, is_valid=False)  # a value, if `set` was omitted
            matches = difflib.get_close_matches(name, by_name, n=1)
            raise NotFound(f"unknown setting {name!r}", f"see `coterie config {matches[0]}`" if matches else "")
    return [by_name[name] for name in names] if names else settings


def _print_current(selected: Sequence[ExplainedSetting], file: Path | None, as_json: bool) -> None:
    from coterie.settings.settings import find_setting_origins, load_settings, redact_setting
    from coterie.settings.suspicious_values import find_suspicious_values

    settings = load_settings(file)
    for warning in find_suspicious_values(settings):
        print_message(f"warning: {warning}")
    values = redact_setting(settings.model_dump(mode="json"))
    sources = find_setting_origins(file)
    if shared := _fetch_shared(file):
        values |= shared["values"]
        for name in shared["values"]:
            sources[name] = f"{sources[name]} and shared" if name in sources else "shared"
        for item in shared["settings"]:
            if item["state"] != "applied" and any(item["name"].partition(".")[0] == each.name for each in selected):
                print_message(f"the shared {item['name']} {_NOT_APPLIED.get(item['state'], 'is not used here')}")
    if as_json:
        _print_document(
            [
                {
                    "name": setting.name,
                    "value": values[setting.name],
                    "from": sources.get(setting.name, "default"),
                    **_describe(setting),
                }
                for setting in selected
            ]
        )
        return
    rows = [
        [setting.name, sources.get(setting.name, "default"), _format_value(values[setting.name])]
        for setting in selected
    ]
    print_table(["setting", "source", "value"], rows)


def _fetch_shared(file: Path | None) -> SharedSettingsDocument | None:
    """Return the shared settings of the daemon that uses this settings file, if it is running and has any."""
    from coterie.client.calls.client import DaemonNotRunning
    from coterie.settings.settings import find_settings_path

    try:
        client = get_client(None)
        client.on_warning = lambda _: None
        document: SharedSettingsDocument = client.get("/v1/settings/shared")
    except DaemonNotRunning:
        return None
    except UserError as error:
        print_message(f"cannot ask the daemon for shared settings: {error.message}")
        return None
    return document if Path(document["file"]).resolve() == find_settings_path(file).resolve() else None


def _describe(setting: ExplainedSetting) -> dict[str, str]:
    return {"comment": setting.comment}


def _print_document(settings: Sequence[Mapping[str, Any]]) -> None:
    print_json({"schema": "coterie.settings/1", "settings": settings})


def _format_value(value: object) -> str:
    if isinstance(value, list):
        return ", ".join(map(str, value))
    return value if isinstance(value, str) else json.dumps(value)
