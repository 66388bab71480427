"""Renders the declarations as a settings file: the output of `coterie config`, and config/coterie.yaml.

The comments and blank lines between declarations become its headings. Descriptions are read from the source here,
because pydantic's `use_attribute_docstrings` would parse it whenever settings are loaded.
"""

import ast
import inspect
import textwrap
from collections.abc import Iterator
from itertools import pairwise
from typing import Final, NamedTuple

import yaml
from pydantic import BaseModel

from coterie.settings.declarations import CoreSettings
from coterie.settings.settings import load_feature_models

_HEADER: Final = """\
# All daemon settings, with their default values. Change one with `coterie config set NAME VALUE`, or edit
#   ~/.config/coterie/coterie.yaml   for a daemon that runs as your user, or
#   /etc/coterie/coterie.yaml        for the system service,
# or pass another file with --config. Environment variables override the file (for example COTERIE_LEASE_S=3; separate
# list items with commas), and command-line options override both. null selects a default that depends on the machine.
"""


class _Entry(NamedTuple):
    """The YAML text for a setting."""

    heading: str
    comment: str
    value: str


def render_reference() -> str:
    """Return the settings of the core and of the installed features, with their defaults and descriptions."""
    entries: dict[str, _Entry] = {}
    models: list[type[BaseModel]] = [CoreSettings, *load_feature_models()]
    for model in models:
        for name, entry in _read_entries(model):
            first = entries.get(name)
            entries[name] = entry if first is None else first._replace(comment=first.comment + entry.comment)
    return _HEADER + "".join(map("".join, entries.values()))


def _read_entries(model: type[BaseModel]) -> Iterator[tuple[str, _Entry]]:
    source = textwrap.dedent(inspect.getsource(model))
    lines, (definition,) = source.splitlines(), ast.parse(source).body
    assert isinstance(definition, ast.ClassDef)
    end = definition.lineno
    for statement, following in pairwise([*definition.body, ast.Pass()]):
        match statement:
            case ast.AnnAssign(target=ast.Name(id=name)) if name in model.model_fields:
                heading = "".join(f"{line.strip()}\n" for line in lines[end : statement.lineno - 1])
                field = model.model_fields[name]
                value = _format_default(None if field.default_factory else field.default)
                yield name, _Entry(heading, _format_description(following), f"{name}:{value}")
        end = statement.end_lineno or statement.lineno


def _format_description(statement: ast.stmt) -> str:
    match statement:
        case ast.Expr(value=ast.Constant(value=str(text))):
            lines = text.replace("\n" + " " * statement.col_offset, "\n").strip("\n").splitlines()
            return "".join(f"# {line}".rstrip() + "\n" for line in lines)
    return ""


def _format_default(value: object) -> str:
    """Return the text after a setting's colon. A map shows only the keys that have their own descriptions."""
    if isinstance(value, BaseModel):
        keys = "".join("".join(entry[1:]) for _, entry in _read_entries(type(value)) if entry.comment)
        return "\n" + textwrap.indent(keys, "  ") if keys else " {}\n"
    text = '""\n' if value == "" else yaml.safe_dump(value).removesuffix("...\n")
    return "\n" + textwrap.indent(text, "  ") if value and isinstance(value, tuple | dict) else f" {text}"
