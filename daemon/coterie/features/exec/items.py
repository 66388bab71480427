"""Reads the list of `--each`."""

import re
from collections.abc import Iterator, Sized
from itertools import islice
from pathlib import Path
from typing import Final

from coterie.features.items.plan import ITEMS_MAX
from coterie.system.input_files import decode_text, read_input_file
from coterie_protocols.errors import UserError

LIST_BYTES_MAX: Final = 64 * 1024**2
ITEM_BYTES_MAX: Final = 64 * 1024
_LINE: Final = re.compile(r"[^\r\n]+")


class ItemLines:
    """The lines of a text that are not blank. A million separate strings would take several times its memory."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._count = sum(1 for _ in islice(self, ITEMS_MAX + 1))

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[str]:
        lines = (match[0].strip("\ufeff") for match in _LINE.finditer(self._text))  # `cat` leaves each file's mark
        return filter(str.strip, lines)


def read_items(path: Path) -> ItemLines:
    """Raise UserError."""
    content = read_input_file(
        path, LIST_BYTES_MAX, "--each takes a text file with one item in each line, or - for stdin"
    )
    try:
        text = decode_text(content)
    except UnicodeDecodeError as error:
        line = 1 + content.count(b"\n", 0, error.start)
        raise UserError(f"line {line} of {path} is not valid {error.encoding.upper()}", "save it as UTF-8") from None
    if "\0" in text:
        raise UserError(f"{path} has NUL bytes, as UTF-16 without a byte order mark does", "save it as lines of UTF-8")
    items = ItemLines(text)
    require_item_count(items)
    for number, item in enumerate(items, 1):
        if len(item.encode()) > ITEM_BYTES_MAX:
            raise UserError(
                f"item {number} has more than {ITEM_BYTES_MAX} bytes", "put such data in files: --each-file"
            )
    return items


def require_item_count(items: Sized) -> None:
    if len(items) > ITEMS_MAX:
        raise UserError(f"there are more than {ITEMS_MAX:,} items", "divide them among several runs")
