"""Reads the list of `--each`."""

import io
from collections.abc import Sized
from itertools import islice
from pathlib import Path
from typing import Final

from coterie.system.input_files import decode_text, read_input_file
from coterie_protocols.errors import UserError

ITEMS_MAX: Final = 1_000_000
LIST_BYTES_MAX: Final = 64 * 1024**2
ITEM_BYTES_MAX: Final = 64 * 1024


def read_items(path: Path) -> list[str]:
    """Return the lines that are not blank. Raise UserError."""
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
    lines = (line.strip("\ufeff\n") for line in io.StringIO(text, newline=None))  # `cat` leaves each file's mark
    items = list(islice(filter(str.strip, lines), ITEMS_MAX + 1))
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
