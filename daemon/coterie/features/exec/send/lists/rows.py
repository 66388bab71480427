"""Reads the file of `--each-row`. Each row becomes an item whose text is a JSON object."""

import json
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import NamedTuple

from coterie.cli.render.output import print_message
from coterie.features.exec.placeholders import Template, find_column, read_row
from coterie.features.exec.send.items import ItemLines, build_nul_error, collect_rows, encode_row, read_text
from coterie.features.exec.send.lists.tables import Table
from coterie.features.exec.send.template_checks import check_template
from coterie_protocols.errors import UserError, format_truncated_list


class _Line(NamedTuple):
    number: int
    text: str


def read_rows(path: Path, template: Template) -> ItemLines:
    """Raise UserError, also if a row lacks a column that the command has."""
    text = read_text(path, "--each-row takes CSV or TSV with a header, or JSON Lines; for more, use --each-chunk")
    if "\0" in text:
        raise build_nul_error(path)
    is_json = text.lstrip().startswith("{") or path.suffix.lower() in (".json", ".jsonl", ".ndjson")
    if not text.strip():
        return ItemLines("")
    return _read_json_lines(text, path, template) if is_json else _read_table(text, path, template)


def _read_table(text: str, path: Path, template: Template) -> ItemLines:
    table = Table(text, path)
    check_template(template, table.columns)
    uses = _Uses(template, table.columns)
    if not uses.has_name:  # a table without a header would lose its first row
        print_message(f"the header of {path} is not an item: {format_truncated_list(list(map(repr, table.columns)))}")
    gaps: list[str] = []

    def encode() -> Iterator[str]:
        for line, values in table:
            if any(not value.strip() and name in uses.names for name, value in zip(table.columns, values, strict=True)):
                gaps.append(str(line))
            yield encode_row(table.columns, values)

    rows = collect_rows(encode())
    if gaps:  # as in a row of totals, or a note below the table
        print_message(
            f"warning: the command gets an empty value from these lines of {path}: {format_truncated_list(gaps)}"
        )
    return rows


def _read_json_lines(text: str, path: Path, template: Template) -> ItemLines:
    columns = list({name: None for line in _split_lines(text) for name in _parse_object(line, path)})
    check_template(template, columns)
    uses = _Uses(template, columns)
    for line in _split_lines(text):
        place = f"line {line.number} of {path}"
        row = read_row(line.text)
        if missing := [name for name in uses.names if name not in row]:
            raise UserError(f"{place} has no {missing[0]!r}", "add it, with null for an empty value")
        if uses.has_number and list(row) != columns:
            raise UserError(f"{place} has other keys, or another order of them", "name the columns, as in {name}")
        if any(
            character == "\0" or "\ud800" <= character <= "\udfff" for name in uses.names for character in row[name]
        ):
            raise UserError(f"{place} has a NUL or half a character, which an argument cannot have", "use {} instead")
    return collect_rows(line.text for line in _split_lines(text))


def _split_lines(text: str) -> Iterator[_Line]:
    """`str.splitlines` would also split at characters that JSON allows in a string."""
    for number, line in enumerate(text.replace("\r\n", "\n").replace("\r", "\n").split("\n"), 1):
        if stripped := line.strip(" \t\ufeff"):
            yield _Line(number, stripped)


def _parse_object(line: _Line, path: Path) -> Collection[str]:
    """Return its keys."""
    hint = "write one JSON object in each line; to convert an array, run: jq -c '.[]'"
    try:
        value = json.loads(line.text)
    except (ValueError, RecursionError) as error:
        reason = error.msg if isinstance(error, json.JSONDecodeError) else "it is too large"
        raise UserError(f"line {line.number} of {path} is not valid JSON: {reason}", hint) from None
    if not isinstance(value, dict):
        raise UserError(f"line {line.number} of {path} is not a JSON object", hint)
    return value


class _Uses:
    """The columns that a command gets, and how it refers to them. Without a placeholder, it gets all in their order."""

    def __init__(self, template: Template, columns: Collection[str]) -> None:
        contents = [placeholder.content for placeholder in template.list_placeholders(columns)]
        found = {content: column for content in contents if (column := find_column(content, columns))}
        is_named = [content.casefold() == column.name.casefold() + column.part for content, column in found.items()]
        self.names = {column.name for column in found.values()} if contents else set(columns)
        self.has_name = any(is_named)
        self.has_number = not contents or not all(is_named)
