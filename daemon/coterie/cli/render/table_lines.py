"""Table layout. To fit a terminal, columns are dropped, truncated, wrapped or moved to the next line, in that order."""

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from coterie.cli.render.terminal_text import ColoredText, pad_to_width, truncate_middle, visible_width, wrap_words

GAP: Final = 2
UNTRUNCATED_WIDTH_MAX: Final = 16
"""Columns up to this width are never truncated, so that IDs stay intact."""
WRAP_WIDTH_MIN: Final = 24
"""The minimum width for wrapped text. If less width remains, the text moves to the next line."""
CONTINUATION_INDENT: Final = 4
"""The indentation of continuation lines."""
_COMMAND_LINE: Final = re.compile(r" +(?:coterie|sudo|git|ssh|export) ")
_MESSAGE_WORD: Final = re.compile(r" *(?:(?<=: )(?:coterie|sudo|git|ssh|export) [^;]+;?|\S*`[^`]*`\S*|\S+)")
"""A word, a quoted span or a suggested command, with the spaces before it."""

Row = Sequence[str]


def layout_table(rows: Sequence[Row], max_width: int | None, spare: Collection[int] = ()) -> Iterator[str]:
    """Yield the lines of a table with left-aligned columns two spaces apart. The first row holds the headings.

    To fit `max_width`, drop the empty columns, then the `spare` columns in order, and then truncate the widest columns
    in the middle. A wide last column is wrapped instead.
    """
    columns = list(zip(*rows, strict=True))
    widths = [max(map(visible_width, column)) for column in columns]
    visible = list(range(len(widths)))
    if max_width is not None and _total_width(widths, visible) > max_width:
        visible = [column for column in visible if any(columns[column][1:])]
    wraps_last = max_width is not None and widths[visible[-1]] > WRAP_WIDTH_MIN
    if max_width is not None:
        for column in spare:
            inline = visible[: -1 if wraps_last else None]
            if column in inline and _total_width([min(width, WRAP_WIDTH_MIN) for width in widths], inline) > max_width:
                visible.remove(column)
        _shrink_columns(widths, visible[: -1 if wraps_last else None], max_width)
    for row in rows:
        yield from filter(None, _layout_row(row, widths, visible, max_width, wraps_last))


def _total_width(widths: Sequence[int], columns: Sequence[int]) -> int:
    return sum(widths[column] for column in columns) + GAP * (len(columns) - 1)


def _shrink_columns(widths: list[int], columns: Sequence[int], max_width: int) -> None:
    """Shrink the widest columns until all columns fit.

    If that is impossible, restore the widths. Each row then spans several lines.
    """
    original = [min(width, max_width - CONTINUATION_INDENT) for width in widths]
    while (excess := _total_width(widths, columns) - max_width) > 0:
        widest, second, *_ = [*sorted({widths[column] for column in columns}, reverse=True), UNTRUNCATED_WIDTH_MAX]
        if widest <= UNTRUNCATED_WIDTH_MAX:
            widths[:] = original
            return
        tied = [column for column in columns if widths[column] == widest]
        for column in tied:
            widths[column] = max(widest - -(-excess // len(tied)), second, UNTRUNCATED_WIDTH_MAX)


def _layout_row(
    row: Row, widths: Sequence[int], visible: Sequence[int], max_width: int | None, wraps_last: bool
) -> Iterator[str]:
    """Lay out one row, moving the columns that do not fit to continuation lines."""
    line, position = "", 0
    for column in visible:
        if wraps_last and column == visible[-1]:
            text = wrap_column(row[column], position, max_width)
            yield line.rstrip() + text if text.startswith("\n") else f"{pad_to_width(line, position)}{text}".rstrip()
            return
        if max_width is not None and position > CONTINUATION_INDENT and position + widths[column] > max_width:
            yield line.rstrip()
            line, position = " " * CONTINUATION_INDENT, CONTINUATION_INDENT
        line = pad_to_width(line, position) + _truncate_cell(row[column], widths[column])
        position += widths[column] + GAP
    yield line.rstrip()


def _truncate_cell(cell: str, width: int) -> str:
    return (
        str(ColoredText(truncate_middle(cell.plain, width), cell.code))
        if isinstance(cell, ColoredText)
        else truncate_middle(cell, width)
    )


def wrap_column(text: str, indent: int, max_width: int | None) -> str:
    """Wrap text that starts at column `indent`, or move it to the next line if too little width remains."""
    if (
        not text
        or max_width is None
        or max_width < WRAP_WIDTH_MIN + CONTINUATION_INDENT
        or visible_width(text) <= max_width - indent
    ):
        return text
    longest = max(map(visible_width, text.split()))
    if max_width - indent < max(WRAP_WIDTH_MIN, min(longest, max_width - CONTINUATION_INDENT)):
        return ("\n" + " " * CONTINUATION_INDENT).join(["", *wrap_words(text, max_width - CONTINUATION_INDENT)])
    return ("\n" + " " * indent).join(wrap_words(text, max_width - indent))


def wrap_message(line: str, max_width: int) -> str:
    """Wrap a message. A command stays on one line, so that it can be copied."""
    if visible_width(line) <= max_width or _COMMAND_LINE.match(line):
        return line
    indent = " " * (len(line) - len(line.lstrip(" ")) + GAP)
    lines = [""]
    for word in _MESSAGE_WORD.findall(line):
        if lines[-1] and visible_width(lines[-1] + word) > max_width:
            lines.append(indent + word.lstrip(" "))
        else:
            lines[-1] += word
    return "\n".join(lines)
