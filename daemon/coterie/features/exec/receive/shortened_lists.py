"""Prints messages of which a run can have any number."""

from collections.abc import Sequence
from typing import Final

from coterie.cli.render.output import print_message
from coterie.formats.humanize import truncate_to_line
from coterie.formats.map_progress import TEXT_CHARS_MAX

LISTED_MAX: Final = 200


def print_some(lines: Sequence[str], total: int = 0) -> None:
    """`total` is the number of all lines, if `lines` has only the first."""
    total = max(total, len(lines))
    for line in lines[:LISTED_MAX]:
        print_message(truncate_to_line(line, 2 * TEXT_CHARS_MAX))
    if total > LISTED_MAX:
        print_message(f"and {total - LISTED_MAX:,} more")
