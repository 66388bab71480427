"""The lines with which a pilot's log says which item has written what."""

import re
from typing import Final, Literal, NamedTuple

_ITEM_LINE: Final = re.compile(r"\[([0-9]{1,10})\] |Item ([0-9]{1,10})( failed)?: ")


class ItemLine(NamedTuple):
    """A `heading` has the text of the item, and precedes the other lines of a try."""

    kind: Literal["output", "heading", "failure"]
    number: int
    text: str


def format_label(number: int) -> str:
    return f"[{number}] "


def format_heading(number: int, item: str) -> str:
    """The item is complete, because a part of a secret could not be masked."""
    return f"Item {number}: {item}"


def format_failure(number: int, error: str) -> str:
    return f"Item {number} failed: {error}"


def parse_item_line(text: str) -> ItemLine | None:
    match = _ITEM_LINE.match(text)
    if match is None:
        return None
    if match[1]:
        return ItemLine("output", int(match[1]), text[match.end() :])
    return ItemLine("failure" if match[3] else "heading", int(match[2]), text[match.end() :])
