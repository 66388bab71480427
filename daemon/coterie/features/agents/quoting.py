"""Quotes untrusted text in tool results. Job output may contain prompt injections and must be recognizable as data.

Each quoted line starts with a vertical bar, and names are in quotation marks. The text cannot escape either form.
"""

import json
from collections.abc import Iterable, Sequence
from typing import Final

from coterie.cli.render.terminal_text import flatten_line

QUOTE_PREFIX: Final = "| "
LINE_CHARS_MAX: Final = 500
NAME_CHARS_MAX: Final = 120
QUOTE_CHARS_MAX: Final = 16_000
"""The maximum size of a quotation, about 5,000 tokens. An agent that needs more text requests the next part."""


def quote_name(name: object) -> str:
    """Quote an untrusted name, such as that of a job, step or file."""
    return json.dumps(_truncate(flatten_line(str(name)), NAME_CHARS_MAX), ensure_ascii=False)


def quote_lines(lines: Iterable[str]) -> list[str]:
    """Prefix each untrusted line with a vertical bar."""
    return [QUOTE_PREFIX + _truncate(flatten_line(line.expandtabs(4)), LINE_CHARS_MAX) for line in lines]


def quote_text(text: str) -> list[str]:
    """Quote multi-line text."""
    return quote_lines(text.strip("\n").split("\n"))


def take_last_lines(lines: Sequence[str], chars_max: int = QUOTE_CHARS_MAX) -> Sequence[str]:
    """Return as many trailing lines as fit in `chars_max` characters."""
    remaining = chars_max
    for index in range(len(lines) - 1, -1, -1):
        remaining -= len(lines[index]) + 1
        if remaining < 0:
            return lines[index + 1 :]
    return lines


def format_call(tool: str, **arguments: object) -> str:
    """Format a tool call, such as `get_logs(run="47qrdlgfe6pu", job="test")`."""
    formatted = (
        f"{name}={json.dumps(value, ensure_ascii=not str(value).isprintable())}" for name, value in arguments.items()
    )
    return f"{tool}({', '.join(formatted)})"


def _truncate(text: str, chars_max: int) -> str:
    if len(text) <= chars_max:
        return text
    return f"{text[:chars_max]} … {len(text) - chars_max:,} more characters"
