"""Translates a glob pattern for one path segment (`*`, `?` and `[…]`) to a regular expression.

Source: minimatch, with the options that actions/toolkit, packages/glob, uses.
"""

import re
from collections.abc import Sequence
from typing import Final

_NEVER: Final = "(?!)"
_POSIX_CLASSES: Final = {
    "[:alnum:]": r"[^\W_]",
    "[:alpha:]": r"[^\W\d_]",
    "[:ascii:]": r"[\x00-\x7f]",
    "[:blank:]": r"[ \t]",
    "[:cntrl:]": r"[\x00-\x1f\x7f-\x9f]",
    "[:digit:]": r"\d",
    "[:graph:]": r"[^\s\x00-\x1f\x7f-\x9f]",
    "[:lower:]": r"[a-z]",
    "[:print:]": r"[^\x00-\x1f\x7f-\x9f]",
    "[:punct:]": r"[!-#%-*,-/:;?@\[-\]_{}]",
    "[:space:]": r"\s",
    "[:upper:]": r"[A-Z]",
    "[:word:]": r"\w",
    "[:xdigit:]": r"[A-Fa-f0-9]",
}


def parse_literal_segment(segment: str) -> str:
    """Return the only name that a segment matches, or "" if it can match several."""
    literal, position = "", 0
    while position < len(segment):
        character = segment[position]
        if character in "*?":
            return ""
        if character == "\\" and position + 1 < len(segment):
            position += 1
            character = segment[position]
        elif character == "[":
            bracket_match = re.compile(r"\[((?:\\.|[^\]\\])*)\]", re.DOTALL).match(segment, position)
            if bracket_match and bracket_match[1]:
                unescaped = re.sub(r"\\(.)", r"\1", bracket_match[1], flags=re.DOTALL)
                if len(unescaped) > 1:
                    return ""
                character, position = unescaped, bracket_match.end() - 1
        literal += character
        position += 1
    return literal


def translate_segment(segment: str) -> str:
    """Return the regular expression for a segment and its trailing slash."""
    if set(segment) == {"*"}:
        return "[^/]+/"
    parts = [""]
    position = 0
    while position < len(segment):
        character = segment[position]
        position += 1
        if character == "*":
            parts.append("")
        elif character == "?":
            parts[-1] += "[^/]"
        elif character == "\\" and position < len(segment):
            parts[-1] += re.escape(segment[position])
            position += 1
        elif character == "[" and (parsed := _parse_character_class(segment, position)) is not None:
            part, position = parsed
            parts[-1] += part
        else:
            parts[-1] += re.escape(character)
    return join_with_wildcard(parts, "[^/]") + "/"


def _parse_character_class(segment: str, position: int) -> tuple[str, int] | None:
    """Parse the character class whose content starts at `position`. Return its regular expression and end position.

    Return None if the class is not closed. A reversed range matches nothing, as does a class with only such ranges.
    """
    negated = segment[position : position + 1] in ("!", "^")
    position += negated
    choices: list[str] = []
    first = True
    while position < len(segment):
        if segment[position] == "]" and not first:
            alternatives = "|".join(choices)
            if not choices:
                return _NEVER, position + 1
            return (f"(?!{alternatives})[^/]" if negated else f"(?:{alternatives})"), position + 1
        first = False
        posix = next((name for name in _POSIX_CLASSES if segment.startswith(name, position)), None)
        if posix is not None:
            choices.append(_POSIX_CLASSES[posix])
            position += len(posix)
            continue
        start, position = _parse_character(segment, position)
        if segment[position : position + 1] == "-" and segment[position + 1 : position + 2] not in ("]", ""):
            end, position = _parse_character(segment, position + 1)
            if start <= end:
                choices.append(f"[{re.escape(start)}-{re.escape(end)}]")
        else:
            choices.append(re.escape(start))
    return None


def _parse_character(segment: str, position: int) -> tuple[str, int]:
    """Return the possibly escaped character at `position`, and the position of the next one."""
    if segment[position] == "\\" and position + 1 < len(segment):
        return segment[position + 1], position + 2
    return segment[position], position + 1


def join_with_wildcard(parts: Sequence[str], wildcard: str) -> str:
    """Join `parts`, allowing any number of `wildcard` matches between them.

    All parts but the last match atomically at their first occurrence. Later occurrences cannot give a better match, and
    backtracking through them can take hours.
    """
    first, *middle = parts
    last = f"{wildcard}*{middle.pop()}" if middle else ""
    return first + "".join(f"(?>{wildcard}*?{part})" for part in middle if part) + last
