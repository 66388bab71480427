"""Texts of strangers in answers to an agent: what jobs print may ask it for things, and must not look like our words.

Each line of such a text begins with a bar, and names stand in quotation marks. Neither can be ended from within.
"""

import json
from collections.abc import Iterable, Sequence
from typing import Final

from coterie.cli.render.terminal_text import one_line

BAR: Final = "| "
LINE_CHARS_MAX: Final = 500
NAME_CHARS_MAX: Final = 120
QUOTE_CHARS_MAX: Final = 16_000
"""Some 5,000 tokens. Whoever wants more asks for the next part."""


def named(name: object) -> str:
    """A name that somebody gave a job, a step or a file, in quotation marks."""
    return json.dumps(_shortened(one_line(str(name)), NAME_CHARS_MAX), ensure_ascii=False)


def quoted(lines: Iterable[str]) -> list[str]:
    """Lines that somebody else wrote, each behind a bar."""
    return [BAR + _shortened(one_line(line.expandtabs(4)), LINE_CHARS_MAX) for line in lines]


def quoted_text(text: str) -> list[str]:
    """Quotes a text of several lines."""
    return quoted(text.strip("\n").split("\n"))


def last_that_fit(lines: Sequence[str], chars_max: int = QUOTE_CHARS_MAX) -> Sequence[str]:
    """The last lines that have this length together."""
    room = chars_max
    for index in range(len(lines) - 1, -1, -1):
        room -= len(lines[index]) + 1
        if room < 0:
            return lines[index + 1 :]
    return lines


def call(tool: str, **arguments: object) -> str:
    """A call as the answers name it: `get_logs(run="47qrdlgfe6pu", job="test")`."""
    told = (
        f"{name}={json.dumps(value, ensure_ascii=not str(value).isprintable())}" for name, value in arguments.items()
    )
    return f"{tool}({', '.join(told)})"


def _shortened(text: str, chars_max: int) -> str:
    if len(text) <= chars_max:
        return text
    return f"{text[:chars_max]} … {len(text) - chars_max:,} more characters"
