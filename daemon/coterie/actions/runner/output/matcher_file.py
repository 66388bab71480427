"""Reads files of problem matchers.

    {"problemMatcher": [{"owner": "gcc", "pattern": [{"regexp": "^(.+):([0-9]+): (.+)$", "file": 1, "message": 3}]}]}

Source: actions/runner, src/Runner.Worker/IssueMatcher.cs.
"""

import json
import math
import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from coterie.sandbox.untrusted_files import FILE_SYSTEM_ROOT, read_guarded
from coterie_protocols.scheduling.tasks.step_records import LEVELS

if TYPE_CHECKING:
    import regex

FILE_BYTES_MAX: Final = 1024 * 1024
PATTERNS_MAX: Final = 100
EXPRESSIONS_CHARS_MAX: Final = 20_000
"""The maximum total length of a file's expressions with repetitions expanded.

`(a|b){1000000}` would take seconds to compile.
"""
GROUPS: Final = ("file", "line", "column", "severity", "code", "message", "fromPath")


_REPETITION: Final = re.compile(r"(?P<group>(?<=[)}]))?(?:\+|\{(?P<count>\d+))")
_SET: Final = re.compile(r"\[[^\]]*(?:(?<=[\\\[^:])\][^\]]*)*")
"""A set of characters, up to the first bracket that is certain to end it."""
_SYNTAX_FLAG: Final = re.compile(r"\(\?[^\WxV]*[xV]")
"""With `x`, spaces and comments can hide a repetition from _REPETITION. With `V1`, sets can be nested."""


class BadMatcher(Exception):
    """A problem matcher file is invalid. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Pattern:
    """A regular expression and the group number of each property."""

    expression: "regex.Pattern[str]"
    groups: Mapping[str, int]
    loop: bool = False


@dataclass(frozen=True, slots=True)
class MatcherFile:
    """The definition of one matcher. It replaces an earlier matcher with the same owner, ignoring case."""

    owner: str
    severity: str
    from_path: str
    patterns: tuple[Pattern, ...]


def read_matchers(path: Path, inside: Path = FILE_SYSTEM_ROOT) -> tuple[MatcherFile, ...]:
    """Read the matchers in a JSON file under `inside`. Raise BadMatcher if it is invalid."""
    data = read_guarded(path, inside, FILE_BYTES_MAX)
    if data is None:
        raise BadMatcher(f"cannot read {path}: no such file")
    try:
        value: object = json.loads(data.decode("utf-8-sig"))
    except (ValueError, RecursionError):
        raise BadMatcher(f"{path} is not valid JSON") from None
    raw_list = _require_object(value, "the file").get("problemMatcher")
    if raw_list is not None and not isinstance(raw_list, list):
        raise BadMatcher("problemMatcher must be a list")
    entries = cast(list[object], raw_list or [])
    _check_length(entries)
    matchers = tuple(_parse_matcher(entry) for entry in entries)
    for owner, count in Counter(matcher.owner.lower() for matcher in matchers).most_common(1):
        if count > 1:
            raise BadMatcher(f"Duplicate owner name '{owner}'")
    return matchers


def _check_length(matchers: list[object]) -> None:
    """Raise BadMatcher if the expressions are too large to compile. Malformed patterns are reported later."""
    patterns = [pattern for matcher in matchers if isinstance(matcher, dict) for pattern in _get_patterns(matcher)]
    sources = [pattern.get("regexp") for pattern in patterns if isinstance(pattern, dict)]
    if sum(estimate_expanded_chars(source) for source in sources if isinstance(source, str)) > EXPRESSIONS_CHARS_MAX:
        raise BadMatcher(
            f"The patterns exceed {EXPRESSIONS_CHARS_MAX} characters when repetitions are expanded, "
            "or use the flag x or V1"
        )


def _get_patterns(matcher: dict[str, object]) -> list[object]:
    patterns = matcher.get("pattern")
    return cast(list[object], patterns) if isinstance(patterns, list) else []


def estimate_expanded_chars(expression: str) -> float:
    """Return an upper bound on the size of a compiled expression, which has a copy for each required repetition.

    Each repeated group counts as if it held the whole expression, and each repeated set as the longest one, so the
    bound holds however it is parsed.
    """
    chars, factor = float(len(expression)), 1.0
    set_chars = max(map(len, _SET.findall(expression)), default=1)
    for repetition in _REPETITION.finditer(expression):
        count = float(repetition["count"] or 1)
        if repetition["group"] is None:
            chars += count * (set_chars if expression.endswith("]", 0, repetition.start()) else 1)
        else:
            factor *= count + 1
    return math.inf if _SYNTAX_FLAG.search(expression) else chars * factor


def _require_object(value: object, description: str) -> dict[str, object]:
    if not isinstance(value, dict):
        raise BadMatcher(f"{description} must be a JSON object")
    return cast(dict[str, object], value)


def _parse_matcher(value: object) -> MatcherFile:
    fields = _require_object(value, "a matcher")
    owner, severity = _get_string(fields, "owner"), _get_string(fields, "severity")
    if not owner:
        raise BadMatcher("Owner must not be empty")
    if severity.lower() not in ("", *LEVELS):
        raise BadMatcher(f"Matcher '{owner}' contains unexpected default severity '{severity}'")
    raw_list = fields.get("pattern")
    if not isinstance(raw_list, list) or not raw_list:
        raise BadMatcher(f"Matcher '{owner}' does not contain any patterns")
    if len(cast(list[object], raw_list)) > PATTERNS_MAX:
        raise BadMatcher(f"Matcher '{owner}' has more than {PATTERNS_MAX} patterns")
    patterns = tuple(_parse_pattern(entry) for entry in cast(list[object], raw_list))
    _validate_patterns(patterns)
    return MatcherFile(owner, severity, _get_string(fields, "fromPath"), patterns)


def _validate_patterns(patterns: tuple[Pattern, ...]) -> None:
    names = [name for pattern in patterns for name in pattern.groups]
    for name in names:
        if names.count(name) > 1:
            raise BadMatcher(f"The property '{name}' is set twice")
    if any(pattern.loop for pattern in patterns[:-1]) or (len(patterns) == 1 and patterns[0].loop):
        raise BadMatcher("Only the last pattern in a multiline matcher may set 'loop'")
    if patterns[-1].loop and "message" not in patterns[-1].groups:
        raise BadMatcher("The loop pattern must set 'message'")
    if "message" not in names:
        raise BadMatcher("At least one pattern must set 'message'")


def _parse_pattern(value: object) -> Pattern:
    fields = _require_object(value, "a pattern")
    source = _get_string(fields, "regexp")
    import regex  # lazy: few jobs use problem matchers

    try:
        expression = regex.compile(source, regex.ASCII)  # ECMAScript's \d and \w match only ASCII
    except (regex.error, RecursionError, ValueError, OverflowError) as error:
        raise BadMatcher(f"The pattern '{source}' is not a valid regular expression: {error}") from None
    groups: dict[str, int] = {}
    for name in GROUPS:
        group = fields.get(name)
        if group is None:
            continue
        if type(group) is not int or not 0 <= group <= expression.groups:
            raise BadMatcher(f"The property '{name}' is set to {group} which is out of range")
        groups[name] = group
    return Pattern(expression, groups, fields.get("loop") is True)


def _get_string(fields: Mapping[str, object], name: str) -> str:
    value = fields.get(name)
    if value is not None and not isinstance(value, str):
        raise BadMatcher(f"'{name}' must be a string")
    return value or ""
