"""Human-readable formatting of numbers, sizes, durations and lists of names."""

from collections.abc import Sequence

NAMES_MAX = 5  # not `Final`: the fork server imports this module, and avoids importing typing


def format_names(names: Sequence[str], count: int = 0) -> str:
    """Format names as `a`, `a and b` or `a, b and c`, showing at most NAMES_MAX: `a, b, c, d, e and 7 more`.

    If `names` is only the start of a longer list, pass the total as `count`.
    """
    count = max(count, len(names))
    if count > NAMES_MAX:
        return f"{', '.join(names[:NAMES_MAX])} and {count - NAMES_MAX:,} more"
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def truncate(text: str, max_chars: int) -> str:
    """Return the first `max_chars` characters of `text`, followed by an ellipsis if it was longer."""
    return text if len(text) <= max_chars else f"{text[:max_chars]}…"


def format_count(number: int, noun: str) -> str:
    """Format a count with its noun: `1 peer`, `2 peers`, `1,204 events`."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def format_binary_size(amount: int) -> str:
    """Format a number of bytes with binary units."""
    for unit, name in ((2**30, "GiB"), (2**20, "MiB"), (2**10, "KiB")):
        if amount >= unit:
            return f"{amount / unit:.4g} {name}"
    return f"{amount} bytes"


def format_duration(seconds: float) -> str:
    """Format a duration: `0.4 s`, `12 s`, `3 min 20 s`, `2 h 5 min`, `4 d 3 h`."""
    if seconds < 10:
        return f"{max(seconds, 0):.1f} s"
    whole_seconds = round(seconds)
    for unit, size, subunit, subunit_size in (("d", 86_400, "h", 3_600), ("h", 3_600, "min", 60), ("min", 60, "s", 1)):
        if whole_seconds >= size:
            remainder = whole_seconds % size // subunit_size
            return (
                f"{whole_seconds // size} {unit} {remainder} {subunit}"
                if remainder
                else f"{whole_seconds // size} {unit}"
            )
    return f"{whole_seconds} s"


def format_rate(per_s: float) -> str:
    return f"{per_s:,.1f}/s" if per_s >= 0.1 else f"{3600 * per_s:.1f}/h"


def truncate_to_fit(text: str, chars_max: int) -> str:
    """Truncate `text` to at most `chars_max` characters, including the ellipsis."""
    return text if len(text) <= chars_max else f"{text[: chars_max - 1]}…"


def truncate_to_line(text: str, chars_max: int) -> str:
    """Collapse all whitespace to single spaces, then truncate to at most `chars_max` characters."""
    return truncate_to_fit(" ".join(text.split()), chars_max)
