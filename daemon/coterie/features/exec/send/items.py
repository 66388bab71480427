"""Reads the lists of `--each`."""

import json
import math
import re
from collections.abc import Iterable, Iterator, Sequence, Sized
from itertools import islice, product
from pathlib import Path
from typing import Final, Protocol

from coterie.cli.render.output import print_message
from coterie.formats.humanize import format_binary_size
from coterie.lists.plan import ITEMS_MAX
from coterie.lists.records import ITEM_BYTES_MAX
from coterie.system.input_files import decode_text, read_input_file
from coterie_protocols.errors import UserError

LIST_BYTES_MAX: Final = 64 * 1024**2
ROWS_BYTES_MAX: Final = 4 * LIST_BYTES_MAX
"""Of all rows as JSON objects, each of which repeats the names of the columns."""
_LINE: Final = re.compile(r"[^\r\n]+")
_NUL_SEPARATED: Final = re.compile(r"[^\0]+")


class Items(Sized, Iterable[str], Protocol):
    """The texts of a list's items, which can be read several times."""


class ItemLines:
    """The lines of a text that are not blank. A million separate strings would take several times its memory."""

    def __init__(self, text: str, pattern: re.Pattern[str] = _LINE) -> None:
        self._text = text
        self._pattern = pattern
        self._count = sum(1 for _ in islice(self, ITEMS_MAX + 1))

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[str]:
        lines = (match[0].strip("\ufeff") for match in self._pattern.finditer(self._text))  # `cat` leaves each mark
        return filter(str.strip, lines)


def read_items(path: Path) -> ItemLines:
    """Raise UserError."""
    text = read_text(path, "--each takes a text file with one item in each line, or - for stdin")
    if path.suffix.lower() == ".csv":
        print_message(
            f"warning: each line of {path} is an item, with its quotes and the header; for columns: --each-row"
        )
    if "\0" in text and not _is_nul_separated(text):
        raise build_nul_error(path)
    items = ItemLines(text, _NUL_SEPARATED if "\0" in text else _LINE)
    _require_item_sizes(items)
    return items


def _is_nul_separated(text: str) -> bool:
    """Tell the output of `find -print0` from lines with a stray NUL, and from UTF-16 without a byte order mark."""
    has_lines = "\n" in text and not text.endswith("\0")
    return not (has_lines or "\n\0" in text or text.startswith("\0"))


def build_nul_error(path: Path) -> UserError:
    return UserError(f"{path} has NUL bytes, as UTF-16 without a byte order mark does", "save it as lines of UTF-8")


def read_text(path: Path, hint: str) -> str:
    """Raise UserError."""
    content = read_input_file(path, LIST_BYTES_MAX, hint)
    if content.startswith((b"PK\3\4", b"\xd0\xcf\x11\xe0")):
        raise UserError(f"{path} is a spreadsheet or an archive, not text", "save it as CSV in UTF-8")
    try:
        return decode_text(content)
    except UnicodeDecodeError as error:
        line = 1 + content.count(b"\n", 0, error.start)
        raise UserError(f"line {line} of {path} is not valid {error.encoding.upper()}", "save it as UTF-8") from None


def combine_items(lists: Sequence[Items]) -> ItemLines:
    """Return a row for each combination. The last list varies fastest, as in GNU parallel. Raise UserError."""
    require_item_count(math.prod(map(len, lists)))
    columns = name_columns(len(lists))
    return collect_rows(encode_row(columns, values) for values in product(*lists))


def name_columns(count: int) -> list[str]:
    return [str(number + 1) for number in range(count)]


def encode_row(columns: Iterable[str], values: Iterable[str]) -> str:
    return json.dumps(dict(zip(columns, values, strict=True)), ensure_ascii=False)


def collect_rows(rows: Iterable[str]) -> ItemLines:
    """`rows` are JSON objects without line breaks. Raise UserError."""
    text = bytearray()
    for row in rows:
        text += row.encode() + b"\n"
        if len(text) > ROWS_BYTES_MAX:
            raise UserError(f"the rows exceed {format_binary_size(ROWS_BYTES_MAX)}", "divide them among several runs")
    items = ItemLines(text.decode())
    _require_item_sizes(items)
    return items


def _require_item_sizes(items: Items) -> None:
    require_item_count(len(items))
    for number, item in enumerate(items, 1):
        if len(item.encode()) > ITEM_BYTES_MAX:
            raise UserError(
                f"item {number} has more than {ITEM_BYTES_MAX} bytes", "send such data with --each-chunk or --each-file"
            )


def require_item_count(count: int) -> None:
    if count > ITEMS_MAX:
        raise UserError(f"there are more than {ITEMS_MAX:,} items", "divide them among several runs")
