"""Numbers, times and many names, as people read them."""

from collections.abc import Sequence
from typing import Final

NAMES_MAX: Final = 5


def listed(names: Sequence[str], count: int = 0) -> str:
    """`a`, `a and b`, `a, b and c`, at most NAMES_MAX of them: `a, b, c, d, e and 7 more`.

    Where the names are only the first of more things, `count` says of how many.
    """
    count = max(count, len(names))
    if count > NAMES_MAX:
        return f"{', '.join(names[:NAMES_MAX])} and {count - NAMES_MAX:,} more"
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def truncate(text: str, max_chars: int) -> str:
    """Return the first `max_chars` characters of `text`, followed by an ellipsis if it was longer."""
    return text if len(text) <= max_chars else f"{text[:max_chars]}…"


def count(number: int, noun: str) -> str:
    """1 peer, 2 peers, 1,204 events."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def duration(seconds: float) -> str:
    """0.4 s, 12 s, 3 min 20 s, 2 h 5 min, 4 d 3 h."""
    if seconds < 10:
        return f"{max(seconds, 0):.1f} s"
    whole = round(seconds)
    for unit, size, smaller, part in (("d", 86_400, "h", 3_600), ("h", 3_600, "min", 60), ("min", 60, "s", 1)):
        if whole >= size:
            rest = whole % size // part
            return f"{whole // size} {unit} {rest} {smaller}" if rest else f"{whole // size} {unit}"
    return f"{whole} s"


def shortened(text: str, chars_max: int) -> str:
    """The text, cut where it is longer."""
    return text if len(text) <= chars_max else f"{text[: chars_max - 1]}…"


def one_line(text: str, chars_max: int) -> str:
    """The text on one line, cut where it is longer."""
    return shortened(" ".join(text.split()), chars_max)
