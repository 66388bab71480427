"""Sanitize, measure, truncate and wrap text for a terminal."""

import codecs
import json
import re
from collections.abc import Iterator, Mapping
from io import TextIOWrapper
from typing import Final, TextIO, TypeVar, cast

from coterie.formats.lines import BIDI_CONTROLS, CONTROL_CHARACTERS, TERMINAL_CONTROLS

T = TypeVar("T")

# The patterns are compiled on first use, because most commands need none of them.
_COLOR: Final = r"\x1b\[[0-9;:]*m"
_BREAK: Final = r"[\t\n\u2028\u2029]+"
_NARROW: Final = r"[ -~\xa0-\u02ff‐-‧■●○✓✗]*"
"""Characters that are one column wide. Text that contains only these can be measured without a width table."""
_ASCII_FALLBACKS: Final = {
    "✓": "+",
    "✗": "x",
    "■": "#",
    "●": "*",
    "○": "o",
    "·": ".",
    "–": "-",
    "‖": "=",
    "▸": ">",
    "…": "...",
}
"""ASCII replacements for the CLI's symbols, for terminals that do not use UTF-8."""


class ColoredText(str):
    """Text wrapped in color codes, which have no display width."""

    __slots__ = ("code", "plain")
    plain: str
    code: str

    def __new__(cls, bare: str, code: str) -> "ColoredText":
        """`code` is an ECMA-48 SGR parameter."""
        painted = super().__new__(cls, f"\x1b[{code}m{bare}\x1b[0m")
        painted.plain, painted.code = bare, code
        return painted


def install_encoding_fallback(stream: TextIO) -> None:
    """Make `stream` replace characters that it cannot encode.

    Otherwise, a Latin-1 terminal or an undecodable file name would abort a run.
    """
    if isinstance(stream, TextIOWrapper) and (stream.encoding.lower(), stream.errors) != ("utf-8", "surrogateescape"):
        codecs.register_error("coterie", _replace_with_ascii)
        stream.reconfigure(errors="coterie")


def _replace_with_ascii(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    return "".join(
        _ASCII_FALLBACKS.get(character, "?") for character in error.object[error.start : error.end]
    ), error.end


def strip_control_sequences(text: str, keep_colors: bool = False) -> str:
    """Remove sequences that could move the cursor, set the window title, access the clipboard or reorder a line.

    With `keep_colors`, color codes are preserved.
    """
    if text.isprintable() or not re.search(CONTROL_CHARACTERS, text):
        return text
    controls = f"{TERMINAL_CONTROLS}|{BIDI_CONTROLS}"
    return re.sub(controls, lambda match: match[0] if keep_colors and re.fullmatch(_COLOR, match[0]) else "", text)


def sanitize_document(document: T) -> T:
    """Recursively strip control sequences from the strings in a daemon response."""
    if isinstance(document, str):
        return cast(T, strip_control_sequences(document))
    if isinstance(document, Mapping):
        return cast(T, {sanitize_document(key): sanitize_document(value) for key, value in document.items()})
    return cast(T, list(map(sanitize_document, document))) if isinstance(document, (list, tuple)) else document


def flatten_line(text: str) -> str:
    """Reduce a name to one line, without control sequences or direction marks."""
    return text if text.isprintable() else re.sub(_BREAK, " ", strip_control_sequences(text))


def quote_exactly(text: str) -> str:
    """Escape what a terminal would hide or interpret, for values that a person approves or audits."""
    is_plain = text and text.isprintable() and text == text.strip() and not text.startswith('"')
    return text if is_plain else json.dumps(text)


def visible_width(text: str) -> int:
    """Return the width of `text` in terminal columns, ignoring color codes."""
    bare = re.sub(_COLOR, "", text) if "\x1b" in text else text
    if re.fullmatch(_NARROW, bare):
        return len(bare)
    from rich.cells import cell_len  # Loads a large width table that few commands need.

    return cell_len(bare)


def pad_to_width(text: str, width: int) -> str:
    """Pad `text` with spaces to `width` columns."""
    return text + " " * (width - visible_width(text))


def truncate_middle(text: str, width: int) -> str:
    """Truncate `text` to `width` columns by removing its middle, because names tend to differ at the ends."""
    if visible_width(text) <= width:
        return text
    head = text[: (width - 1) - (width - 1) // 2]
    while visible_width(head) > (width - 1) - (width - 1) // 2:
        head = head[:-1]
    tail = text[-((width - 1) // 2) :] if width > 2 else ""
    while visible_width(tail) > (width - 1) // 2:
        tail = tail[1:]
    return f"{head}…{tail}"


def wrap_words(text: str, width: int) -> list[str]:
    """Wrap `text` at word boundaries to `width` columns. Unbreakable words overflow."""
    lines = [""]
    for word in _split_words(text, width):
        if lines[-1] and visible_width((lines[-1] + word).rstrip()) > width:
            lines.append("")
        lines[-1] += word
    return [line.rstrip() for line in lines]


def _split_words(text: str, width: int) -> Iterator[str]:
    for word in re.findall(r"\S+\s*", text):
        if re.fullmatch(_NARROW, word) or visible_width(word.rstrip()) <= width:
            yield word
        else:
            from rich.cells import chop_cells

            yield from chop_cells(word, width)  # Chinese and Japanese have no spaces between words
