"""A table in lines that fit a terminal: columns are left out, cut, folded or put below, in this order of harm."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from coterie.cli.render.terminal_text import Painted, cut, padded, visible_width, wrapped

GAP: Final = 2
WHOLE_MAX: Final = 16
"""Columns of this width are never cut: ids must stay whole."""
FOLDED_MIN: Final = 24
"""Narrower than so many columns, a text is harder to read than one on lines of its own."""
BELOW: Final = 4
"""The indentation of those lines."""

Row = Sequence[str]


def table_lines(rows: Sequence[Row], room: int | None, spare: Collection[int] = ()) -> Iterator[str]:
    """Left-aligned columns, two spaces apart, the first row being the headings.

    With a `room` in columns the table fits it: without empty columns, then without the `spare` ones, the first of them
    first, then with the widest cut in their middles. A last column of sentences is folded instead.
    """
    columns = list(zip(*rows, strict=True))
    widths = [max(map(visible_width, column)) for column in columns]
    shown = list(range(len(widths)))
    if room is not None and _taken(widths, shown) > room:
        shown = [column for column in shown if any(columns[column][1:])]
    folds = room is not None and widths[shown[-1]] > FOLDED_MIN
    if room is not None:
        for column in spare:
            beside = shown[: -1 if folds else None]
            if column in beside and _taken([min(width, FOLDED_MIN) for width in widths], beside) > room:
                shown.remove(column)
        _narrow(widths, shown[: -1 if folds else None], room)
    for row in rows:
        yield from filter(None, _row_lines(row, widths, shown, room, folds))


def _taken(widths: Sequence[int], columns: Sequence[int]) -> int:
    return sum(widths[column] for column in columns) + GAP * (len(columns) - 1)


def _narrow(widths: list[int], columns: Sequence[int], room: int) -> None:
    """Makes the widest columns narrower until all fit; where that cannot be, they go on below, and need not be cut."""
    whole = [min(width, room - BELOW) for width in widths]
    while (excess := _taken(widths, columns) - room) > 0:
        widest, second, *_ = [*sorted({widths[column] for column in columns}, reverse=True), WHOLE_MAX]
        if widest <= WHOLE_MAX:
            widths[:] = whole
            return
        alike = [column for column in columns if widths[column] == widest]
        for column in alike:
            widths[column] = max(widest - -(-excess // len(alike)), second, WHOLE_MAX)


def _row_lines(row: Row, widths: Sequence[int], shown: Sequence[int], room: int | None, folds: bool) -> Iterator[str]:
    """The columns beside each other, and those that have no room below them."""
    line, at = "", 0
    for column in shown:
        if folds and column == shown[-1]:
            text = folded(row[column], at, room)
            yield line.rstrip() + text if text.startswith("\n") else f"{padded(line, at)}{text}".rstrip()
            return
        if room is not None and at > BELOW and at + widths[column] > room:
            yield line.rstrip()
            line, at = " " * BELOW, BELOW
        line = padded(line, at) + _cut(row[column], widths[column])
        at += widths[column] + GAP
    yield line.rstrip()


def _cut(cell: str, width: int) -> str:
    return str(Painted(cut(cell.bare, width), cell.code)) if isinstance(cell, Painted) else cut(cell, width)


def folded(text: str, begins_at: int, room: int | None) -> str:
    """The text in lines that fit beside what stands left of it, or below where there is little room."""
    if not text or room is None or room < FOLDED_MIN + BELOW or visible_width(text) <= room - begins_at:
        return text
    longest = max(map(visible_width, text.split()))
    if room - begins_at < max(FOLDED_MIN, min(longest, room - BELOW)):
        return ("\n" + " " * BELOW).join(["", *wrapped(text, room - BELOW)])
    return ("\n" + " " * begins_at).join(wrapped(text, room - begins_at))
