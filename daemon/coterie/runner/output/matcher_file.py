"""Reads files of problem matchers.

    {"problemMatcher": [{"owner": "gcc", "pattern": [{"regexp": "^(.+):([0-9]+): (.+)$", "file": 1, "message": 3}]}]}

Source: actions/runner, src/Runner.Worker/IssueMatcher.cs.
"""

import json
import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from coterie.sandbox.untrusted_files import EVERYWHERE, read_guarded
from coterie_protocols.scheduling.step_records import LEVELS

if TYPE_CHECKING:
    import regex

FILE_BYTES_MAX: Final = 1024 * 1024
PATTERNS_MAX: Final = 100
EXPRESSIONS_CHARS_MAX: Final = 20_000
"""The length of all expressions in a file, repeats written out: `(a|b){1000000}` takes the compiler seconds."""
GROUPS: Final = ("file", "line", "column", "severity", "code", "message", "fromPath")


_PARTS: Final = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]?|\{(?P<count>\d{1,9})(?:,\d*)?\}|.", re.DOTALL)


class BadMatcher(Exception):
    """A file of problem matchers that cannot be used; the text says why."""


@dataclass(frozen=True, slots=True)
class Pattern:
    """A regular expression, and the meanings of its groups."""

    expression: "regex.Pattern[str]"
    groups: Mapping[str, int]
    loop: bool = False


@dataclass(frozen=True, slots=True)
class MatcherFile:
    """One matcher as it is written. It replaces an earlier one of the same owner, in whatever case."""

    owner: str
    severity: str
    from_path: str
    patterns: tuple[Pattern, ...]


def read_matchers(path: Path) -> tuple[MatcherFile, ...]:
    """The matchers in a JSON file. Raises BadMatcher."""
    data = read_guarded(path, EVERYWHERE, FILE_BYTES_MAX)
    if data is None:
        raise BadMatcher(f"{path} cannot be read: there is no such file")
    try:
        value: object = json.loads(data.decode("utf-8-sig"))
    except (ValueError, RecursionError):
        raise BadMatcher(f"{path} is not JSON") from None
    listed = _map(value, "the file").get("problemMatcher")
    if listed is not None and not isinstance(listed, list):
        raise BadMatcher("problemMatcher must be a list")
    given = cast(list[object], listed or [])
    _check_length(given)
    matchers = tuple(_matcher(each) for each in given)
    for owner, count in Counter(matcher.owner.lower() for matcher in matchers).most_common(1):
        if count > 1:
            raise BadMatcher(f"Duplicate owner name '{owner}'")
    return matchers


def _check_length(matchers: list[object]) -> None:
    """Raises BadMatcher before anything is compiled; what is no pattern is told of later."""
    patterns = [pattern for matcher in matchers if isinstance(matcher, dict) for pattern in _listed(matcher)]
    sources = [pattern.get("regexp") for pattern in patterns if isinstance(pattern, dict)]
    if sum(written_out_chars(source) for source in sources if isinstance(source, str)) > EXPRESSIONS_CHARS_MAX:
        raise BadMatcher(
            f"The patterns have more than {EXPRESSIONS_CHARS_MAX} characters with their repeats written out"
        )


def _listed(matcher: dict[str, object]) -> list[object]:
    patterns = matcher.get("pattern")
    return cast(list[object], patterns) if isinstance(patterns, list) else []


def written_out_chars(expression: str) -> int:
    """About how long a regular expression is if `(ab){3}` is written as `(ab)(ab)(ab)`."""
    groups, last = [0], 0
    for part in _PARTS.finditer(expression):
        if part["count"] is not None:
            added = last * (max(int(part["count"]), 1) - 1)
            groups[-1] += added
            last += added
        elif part[0] == "(":
            groups.append(1)
        elif part[0] == ")" and len(groups) > 1:
            last = groups.pop() + 1
            groups[-1] += last
        else:
            last = len(part[0])
            groups[-1] += last
    return sum(groups)


def _map(value: object, what: str) -> dict[str, object]:
    if not isinstance(value, dict):
        raise BadMatcher(f"{what} must be a JSON object")
    return cast(dict[str, object], value)


def _matcher(value: object) -> MatcherFile:
    given = _map(value, "a matcher")
    owner, severity = _text(given, "owner"), _text(given, "severity")
    if not owner:
        raise BadMatcher("Owner must not be empty")
    if severity.lower() not in ("", *LEVELS):
        raise BadMatcher(f"Matcher '{owner}' contains unexpected default severity '{severity}'")
    listed = given.get("pattern")
    if not isinstance(listed, list) or not listed:
        raise BadMatcher(f"Matcher '{owner}' does not contain any patterns")
    if len(cast(list[object], listed)) > PATTERNS_MAX:
        raise BadMatcher(f"Matcher '{owner}' has more than {PATTERNS_MAX} patterns")
    patterns = tuple(_pattern(each) for each in cast(list[object], listed))
    _check(patterns)
    return MatcherFile(owner, severity, _text(given, "fromPath"), patterns)


def _check(patterns: tuple[Pattern, ...]) -> None:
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


def _pattern(value: object) -> Pattern:
    given = _map(value, "a pattern")
    source = _text(given, "regexp")
    import regex  # few jobs have matchers of their own

    try:
        expression = regex.compile(source, regex.ASCII)  # ECMAScript's \d and \w know no other letters
    except regex.error as error:
        raise BadMatcher(f"The pattern '{source}' cannot be read: {error}") from None
    groups: dict[str, int] = {}
    for name in GROUPS:
        group = given.get(name)
        if group is None:
            continue
        if type(group) is not int or not 0 <= group <= expression.groups:
            raise BadMatcher(f"The property '{name}' is set to {group} which is out of range")
        groups[name] = group
    return Pattern(expression, groups, given.get("loop") is True)


def _text(given: Mapping[str, object], name: str) -> str:
    value = given.get(name)
    if value is not None and not isinstance(value, str):
        raise BadMatcher(f"'{name}' must be text")
    return value or ""
