"""Parses the list inputs of Docker's actions, which are a relaxed form of CSV.

Python's `csv` differs: it drops the quotes of a field that continues after them, which corrupts a value in JSON, and it
accepts a quote that is never closed.

Source: docker/actions-toolkit, src/util.ts; the option `relax_quotes` of csv-parse.
"""

import re
from collections.abc import Iterator
from typing import Final

_FIELD: Final = re.compile(r'(?:"([^"]*(?:""[^"]*)*)"(?!")|(?!"))([^,\r\n]*)([,\r\n]?)')


def parse_lines(text: str) -> list[str]:
    """Return the values that only line breaks separate, with their whitespace. Raise ValueError."""
    return [line for row in _iter_rows(text) if (line := ",".join(row)).strip()]


def parse_items(text: str) -> list[str]:
    """Return the values that commas or line breaks separate. Raise ValueError."""
    rows = (row[0].split(",") if len(row) == 1 else row for row in _iter_rows(text))
    return [item.strip() for row in rows for item in row if item.strip()]


def _iter_rows(text: str) -> Iterator[list[str]]:
    row, position = list[str](), 0
    while row or position < len(text):
        if (field := _FIELD.match(text, position)) is None:
            raise ValueError("a double quote is not closed")
        quoted, rest, end = field.groups()
        if quoted is not None:
            quoted = quoted.replace('""', '"')
            rest = f'"{quoted}"{rest}' if rest else quoted
        row.append(rest)
        position = field.end()
        if end != ",":
            yield row
            row = []
