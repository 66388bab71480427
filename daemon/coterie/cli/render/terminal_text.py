"""Text as a terminal shows it: what it may contain, how many columns it takes, and how it is cut or folded to fit."""

import codecs
import re
from collections.abc import Iterator, Mapping
from io import TextIOWrapper
from typing import Final, TextIO, TypeVar, cast

from coterie.formats.lines import COMMANDS, DIRECTIONS

T = TypeVar("T")

# The patterns are compiled when they are first used: most commands need none of them.
_COLOUR: Final = r"\x1b\[[0-9;:]*m"
_CONTROL: Final = r"[\x00-\x08\x0b-\x1f\x7f-\x9f]"
"""With what each command begins: much faster to look for."""
_BREAK: Final = r"[\t\n\u2028\u2029]+"
_NARROW: Final = r"[ -~\xa0-\u02ff‐-‧■●○✓✗]*"
"""Characters of one column. Most texts have no others, and need no table of widths."""
_LIKE: Final = {"✓": "+", "✗": "x", "■": "#", "●": "*", "○": "o", "·": ".", "–": "-", "‖": "=", "▸": ">", "…": "..."}
"""ASCII characters in the place of our own signs, for terminals that are not in UTF-8."""


class Painted(str):
    """A text in its colour, which takes no room."""

    __slots__ = ("bare", "code")
    bare: str
    code: str

    def __new__(cls, bare: str, code: str) -> "Painted":
        """`code` is what ECMA-48 calls a graphic rendition."""
        painted = super().__new__(cls, f"\x1b[{code}m{bare}\x1b[0m")
        painted.bare, painted.code = bare, code
        return painted


def take_all_text(stream: TextIO) -> None:
    """Has a stream replace what it cannot show: a terminal in Latin-1 ends no run, and no odd name of a file."""
    if isinstance(stream, TextIOWrapper) and (stream.encoding.lower(), stream.errors) != ("utf-8", "surrogateescape"):
        codecs.register_error("coterie", _shown_alike)
        stream.reconfigure(errors="coterie")


def _shown_alike(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    return "".join(_LIKE.get(character, "?") for character in error.object[error.start : error.end]), error.end


def without_commands(text: str, colours: bool = False) -> str:
    """The text without what would move the cursor, name the window or reach for the clipboard; `colours` may stay."""
    if text.isprintable() or not re.search(_CONTROL, text):
        return text
    return re.sub(COMMANDS, lambda found: found[0] if colours and re.fullmatch(_COLOUR, found[0]) else "", text)


def text_alone(told: T) -> T:
    """Removes everything but text from the names and reasons in a daemon's answer."""
    if isinstance(told, str):
        return cast(T, without_commands(told))
    if isinstance(told, Mapping):
        return cast(T, {text_alone(key): text_alone(value) for key, value in told.items()})
    return cast(T, list(map(text_alone, told))) if isinstance(told, (list, tuple)) else told


def one_line(text: str) -> str:
    """A name as one line of nothing but text."""
    return text if text.isprintable() else re.sub(DIRECTIONS, "", re.sub(_BREAK, " ", without_commands(text)))


def visible_width(text: str) -> int:
    """The columns that `text` takes in a terminal, colour codes not counted."""
    bare = re.sub(_COLOUR, "", text) if "\x1b" in text else text
    if re.fullmatch(_NARROW, bare):
        return len(bare)
    from rich.cells import cell_len  # a table of all characters, that few commands need

    return cell_len(bare)


def padded(text: str, width: int) -> str:
    """The text and as many blanks as make it so wide."""
    return text + " " * (width - visible_width(text))


def cut(text: str, width: int) -> str:
    """The text in `width` columns at most: where it is longer, its middle goes, since names differ at both ends."""
    if visible_width(text) <= width:
        return text
    head = text[: (width - 1) - (width - 1) // 2]
    while visible_width(head) > (width - 1) - (width - 1) // 2:
        head = head[:-1]
    tail = text[-((width - 1) // 2) :] if width > 2 else ""
    while visible_width(tail) > (width - 1) // 2:
        tail = tail[1:]
    return f"{head}…{tail}"


def wrapped(text: str, width: int) -> list[str]:
    """The text in lines of `width` columns, broken between words; what can't be broken sticks out."""
    lines = [""]
    for word in _words(text, width):
        if lines[-1] and visible_width((lines[-1] + word).rstrip()) > width:
            lines.append("")
        lines[-1] += word
    return [line.rstrip() for line in lines]


def _words(text: str, width: int) -> Iterator[str]:
    for word in re.findall(r"\S+\s*", text):
        if re.fullmatch(_NARROW, word) or visible_width(word.rstrip()) <= width:
            yield word
        else:
            from rich.cells import chop_cells

            yield from chop_cells(word, width)  # Chinese and Japanese have no blanks between their words
