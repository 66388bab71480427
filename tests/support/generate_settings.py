"""Generates docs/reference/settings.md from the declarations of the settings."""

import re
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import yaml
from pydantic.fields import FieldInfo

from coterie.settings.model import LOCAL_RUNS, Live, RestartFor
from coterie.settings.reference import render_reference
from coterie.settings.settings import get_settings_model, load_feature_models
from coterie.settings.settings_fields import Days, Seconds, Size
from coterie.settings.shared_settings import list_shareable
from support.reference_pages import REFERENCE, escape, format_code, format_page, wrap

TARGET = REFERENCE / "settings.md"
INTRODUCTION = """\
Each machine has its own settings. `coterie config NAME` prints the description of one, and
`coterie config set NAME VALUE` changes it. [Change settings](../operation/settings.md) describes the settings file, the
environment variables, and how to write sizes and durations."""
EFFECTS = {
    None: "after `coterie restart`",
    Live.NOW: "immediately",
    Live.NEXT_JOB: "for the next job",
    Live.OFFER: "for the next job",
    Live.CAPACITY: "for the next job",
    Live.CLEANUP: "at the next cleanup",
}
RESTARTS = {"policy.allow": "A change of `allow`", "keep.days": "A change of `days` from or to no limit"}
"""Describes each `RestartFor` marker."""
TYPES = {bool: "boolean", int: "integer", float: "number", str: "string", Path: "path", tuple: "list", NoneType: "null"}
UNITS = {"size": Size, "duration in seconds": Seconds, "duration in days": Days}
_SETTING = re.compile(r"(?m)^((?:#.*\n)*)(([a-z]\w*):.*\n(?: .*\n)*)")


def generate() -> str:
    fields = get_settings_model().model_fields
    of_features = {name for model in load_feature_models() for name in model.model_fields}
    blocks, features = [INTRODUCTION], ["## Forges, web pages and monitoring"]
    for paragraph in render_reference().split("\n\n")[1:]:
        if not (settings := _SETTING.findall(paragraph + "\n")):
            text = " ".join(paragraph.replace("# ", "").split())
            title = re.match(r"[^.,(]+", text)[0].strip()
            blocks += [f"## {title}", format_text(text.removeprefix(f"{title}.")) if ". " in text else ""]
        for comment, default, name in settings:
            section = features if name in of_features else blocks
            section += [f"### `{name}`", *format_comment(comment), *describe(name, fields[name], default)]
    return format_page("Settings", "the declarations of the settings", blocks + features)


def describe(name: str, field: FieldInfo, default: str) -> Iterator[str]:
    effect = EFFECTS[next((marker for marker in field.metadata if isinstance(marker, Live)), None)]
    for marker in field.metadata:
        if isinstance(marker, RestartFor):
            effect += f". {RESTARTS[f'{name}.{marker.key}']} needs a restart."
    shareable = [f"`{item}`" for item in list_shareable() if item.partition(".")[0] == name]
    is_block = default.count("\n") > 1
    facts = [
        f"Type: {format_type(field.annotation, field.metadata)}",
        f"Takes effect: {effect}",
        *(["Also read by `coterie run`"] if LOCAL_RUNS in field.metadata else []),
        *([f"Can be shared with `coterie config set --shared`: {', '.join(shareable)}"] if shareable else []),
        f"Default: {'see below' if is_block else format_default(field, default)}",
    ]
    yield "\n".join(f"- {fact}" for fact in facts)
    yield format_code(default, "yaml") if is_block else ""


def format_default(field: FieldInfo, default: str) -> str:
    value = default.partition(":")[2].strip()
    return f"`{value}`" + (" (depends on the machine)" if field.default_factory and not yaml.safe_load(value) else "")


def format_type(hint: Any, metadata: list[Any]) -> str:
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        return format_type(arguments[0], list(arguments[1:]))
    if origin in (Union, UnionType):
        return " or ".join(format_type(argument, []) for argument in arguments)
    if origin is Literal:
        return ", ".join(f"`{value}`" for value in arguments[:-1]) + f" or `{arguments[-1]}`"
    return next(
        (name for name, unit in UNITS.items() if get_args(unit)[1] in metadata), TYPES.get(origin or hint, "map")
    )


def format_comment(comment: str) -> Iterator[str]:
    """Yield a description's paragraphs. Indented lines are YAML, unless they continue the description of a value."""
    text = re.sub(r"(?m)^# ?", "", comment)
    text = re.sub(r"(?m)^(\w+: .*)((?:\n  (?![\w-]+:|- ).*)+)", lambda found: " ".join(found[0].split()), text)
    for is_yaml, lines in groupby(text.splitlines(), lambda line: line.startswith(" ")):
        block = "\n".join(lines)
        if is_yaml:
            yield format_code(block, "yaml")
        else:
            yield from map(format_text, re.split(r"(?<=\.)\n(?=\w+: |[A-Z])", block))


def format_text(text: str) -> str:
    text = re.sub(r"^([a-z]+):", r"`\1`:", escape(text))
    return wrap(re.sub(r"docs/([\w/-]+\.md)", r"[\1](../\1)", text))


if __name__ == "__main__":
    TARGET.write_text(generate())
