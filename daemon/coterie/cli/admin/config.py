"""`coterie config`."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path
from typing import Any, Final

import click

from coterie.cli.options import json_option
from coterie.cli.render.output import print_json, print_table
from coterie_protocols.errors import NotFound

_BLOCK: Final = re.compile(r"((?:^#.*\n)*)^([a-z]\w*):.*\n(?:^ .*\n)*", re.MULTILINE)
"""A setting in the file that explains them: its comment, its line, and the items of a list."""


@dataclass(frozen=True, slots=True)
class ExplainedSetting:
    """A setting as the file explains it; `text` is all of that."""

    name: str
    comment: str
    text: str


def _complete(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    return [each.name for each in _explained(_text()) if each.name.startswith(incomplete)]


@click.command(
    "config",
    epilog="""\b
Example:   coterie config isolation
           coterie config isolation >> ~/.config/coterie/coterie.yaml     then change it there
           coterie config --current""",
)
@json_option
@click.argument("names", nargs=-1, metavar="[NAME]...", shell_complete=_complete)
@click.option("--current", is_flag=True, help="Print the values in force here, and where each comes from.")
@click.option("--config", "file", type=click.Path(path_type=Path), metavar="FILE", help="Settings as YAML.")
def config(as_json: bool, names: Sequence[str], current: bool, file: Path | None) -> None:
    """Print every setting with its default, and what it means; with NAMEs only these.

    The output is a settings file: keep what you change of it in ~/.config/coterie/coterie.yaml, or for the machine's
    daemon in /etc/coterie/coterie.yaml. Needs no daemon.
    """
    text = _text()
    chosen = _chosen(list(_explained(text)), names)
    if current or file is not None:
        _print_current(chosen, file, as_json)
    elif as_json:
        import yaml

        defaults = yaml.safe_load(text)
        _print_document([{"name": each.name, "default": defaults[each.name], **_about(each)} for each in chosen])
    else:
        print("\n".join(each.text.rstrip() for each in chosen) if names else text.rstrip())


def _text() -> str:
    return files("coterie.settings").joinpath("settings.yaml").read_text(encoding="utf-8")


def _explained(text: str) -> Iterator[ExplainedSetting]:
    for found in _BLOCK.finditer(text):
        comment = " ".join(line.removeprefix("#").strip() for line in found[1].splitlines())
        yield ExplainedSetting(found[2], comment, found[0])


def _chosen(known: Sequence[ExplainedSetting], names: Sequence[str]) -> Sequence[ExplainedSetting]:
    by_name = {each.name: each for each in known}
    for name in names:
        if name not in by_name:
            import difflib

            near = difflib.get_close_matches(name, by_name, n=1)
            raise NotFound(f"there is no setting {name!r}", f"see `coterie config {near[0]}`" if near else "")
    return [by_name[name] for name in names] if names else known


def _print_current(chosen: Sequence[ExplainedSetting], file: Path | None, as_json: bool) -> None:
    from coterie.settings.settings import load_settings, origins

    values = load_settings(file).model_dump(mode="json")
    came = origins(file)
    if as_json:
        _print_document(
            [
                {"name": each.name, "value": values[each.name], "from": came.get(each.name, "default"), **_about(each)}
                for each in chosen
            ]
        )
        return
    rows = [[each.name, came.get(each.name, "default"), _shown(values[each.name])] for each in chosen]
    print_table(["setting", "from", "value"], rows)


def _about(setting: ExplainedSetting) -> dict[str, str]:
    return {"comment": setting.comment}


def _print_document(settings: Sequence[Mapping[str, Any]]) -> None:
    print_json({"schema": "coterie.settings/1", "settings": settings})


def _shown(value: object) -> str:
    if isinstance(value, list):
        return ", ".join(map(str, value))
    return value if isinstance(value, str) else json.dumps(value)
