"""Match `branches`, `tags` and `paths` patterns. GitHub's syntax differs from both fnmatch and gitignore.

`*` matches any characters except `/`, `**` matches any characters, and `[]` matches one of the listed characters. `?`
and `+` are quantifiers for the preceding character, and `\\` escapes the next one. A pattern must match the whole name.
Source: docs.github.com, "Workflow syntax", filter pattern cheat sheet.

With a regular expression, a pattern with many `**` could backtrack for hours. Patterns are therefore compiled to a
state machine, which runs in time linear in the length of the name.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

PATTERN_CHARS_MAX: Final = 1024
STEPS_MAX: Final = 50_000_000
"""The work that one filter may take in the worst case. A step is one character of a name against one pattern."""
_CACHED_PATTERNS_MAX: Final = 1024
_COMPILE_STEPS_PER_CHAR: Final = 5


class BadFilterPattern(ValueError):
    """An invalid filter pattern. The message is the reason, worded to follow the pattern in an error message."""


@dataclass(frozen=True, slots=True)
class _Atom:
    """An element of a pattern that matches one of `characters`, or any other character if `negated` is set.

    `min_count` is 0 or 1. If `repeats` is set, the element can match any number of times.
    """

    characters: frozenset[str]
    negated: bool = False
    min_count: int = 1
    repeats: bool = False


_ANYTHING: Final = _Atom(frozenset(), negated=True, min_count=0, repeats=True)
_NO_SLASH: Final = _Atom(frozenset("/"), negated=True, min_count=0, repeats=True)
_EPSILON: Final = _Atom(frozenset(), min_count=0)

_SKIPPED_ATOMS: Final = 3
"""The atoms of `**/`."""


class _Matcher:
    """A nondeterministic state machine for a pattern. In state n, the atoms from index n on remain to be matched.

    A set of states is an integer with one bit for each, so a character takes the same time however many are active.
    `skips` has the states at which a `**/` starts.
    """

    __slots__ = ("_end", "_listed", "_negated", "_optional", "_repeating", "_skips", "_start")

    def __init__(self, atoms: Sequence[_Atom], skips: int) -> None:
        self._skips, self._end = skips, 1 << len(atoms)
        self._negated = self._optional = self._repeating = 0
        self._listed: dict[str, int] = {}
        for index, atom in enumerate(atoms):
            self._negated |= atom.negated << index
            self._optional |= (atom.min_count == 0) << index
            self._repeating |= atom.repeats << index
            for character in atom.characters:
                self._listed[character] = self._listed.get(character, 0) | 1 << index
        self._start = self._compute_closure(1)

    def matches(self, name: str) -> bool:
        states = self._start
        for character in name:
            accepting = states & (self._listed.get(character, 0) ^ self._negated)
            if not accepting:
                return False
            states = self._compute_closure(accepting << 1 | accepting & self._repeating)
        return bool(states & self._end)

    def _compute_closure(self, states: int) -> int:
        """Add the states that can be reached without input."""
        while True:
            # The carry of the addition runs from a state to the end of its sequence of optional atoms.
            states |= (self._optional + (states & self._optional)) ^ self._optional
            if not (skipped := (states & self._skips) << _SKIPPED_ATOMS & ~states):
                return states
            states |= skipped


def is_too_expensive(patterns: Sequence[str], names: Sequence[str]) -> bool:
    """Return whether matching each name against each pattern could take more than STEPS_MAX steps."""
    steps = len(patterns) * (sum(map(len, names)) + len(names))
    if len(patterns) > _CACHED_PATTERNS_MAX:  # they are then compiled again for each name
        steps += len(names) * sum(map(len, patterns)) * _COMPILE_STEPS_PER_CHAR
    return steps > STEPS_MAX


def validate_pattern(pattern: str) -> str | None:
    """Return an error message if the filter pattern is invalid, or None if it is valid."""
    try:
        _compile_pattern(pattern.removeprefix("!"))
    except BadFilterPattern as error:
        return f"invalid pattern '{pattern}': {error}"
    return None


def matches(pattern: str, name: str) -> bool:
    """Return whether a pattern without a leading `!` matches the whole name. Raise BadFilterPattern if invalid."""
    return _compile_pattern(pattern).matches(name)


def find_including_pattern(patterns: Sequence[str], name: str) -> str | None:
    """Return the pattern of a `branches`, `tags` or `paths` filter that includes `name`, or None.

    The last matching pattern wins, and a leading `!` excludes the name. Raise BadFilterPattern for an invalid pattern.
    """
    for pattern in reversed(patterns):
        if matches(pattern.removeprefix("!"), name):
            return None if pattern.startswith("!") else pattern
    return None


def find_ignoring_pattern(patterns: Iterable[str], name: str) -> str | None:
    """Return the pattern of an `-ignore` filter that excludes `name`, or None.

    Each pattern is applied independently, and `!x` matches everything except x.
    """
    for pattern in patterns:
        if matches(pattern.removeprefix("!"), name) != pattern.startswith("!"):
            return pattern
    return None


@lru_cache(maxsize=_CACHED_PATTERNS_MAX)
def _compile_pattern(pattern: str) -> _Matcher:
    if len(pattern) > PATTERN_CHARS_MAX:
        raise BadFilterPattern(f"it is longer than {PATTERN_CHARS_MAX} characters")
    atoms: list[_Atom] = []
    skips = 0
    offset = 0
    while offset < len(pattern):
        character = pattern[offset]
        if pattern.startswith("**", offset):
            offset += 2
            if pattern.startswith("/", offset) and (offset == 2 or pattern[offset - 3] == "/"):
                skips |= 1 << len(atoms)  # `**/` also matches zero directories
                atoms.append(_EPSILON)
            atoms.append(_ANYTHING)
        elif character == "*":
            atoms.append(_NO_SLASH)
            offset += 1
        elif character in "?+" and atoms and not atoms[-1].repeats:
            previous = atoms[-1]
            atoms[-1] = _Atom(previous.characters, previous.negated, min_count=0 if character == "?" else 1)
            if character == "+":
                atoms.append(_Atom(previous.characters, previous.negated, min_count=0, repeats=True))
            offset += 1
        else:
            atom, offset = _parse_atom(pattern, offset)
            atoms.append(atom)
    return _Matcher(atoms, skips)


def _parse_atom(pattern: str, offset: int) -> tuple[_Atom, int]:
    """Parse the single-character atom at `offset`. Return it and the offset that follows it."""
    if pattern[offset] == "[":
        end = pattern.find("]", offset)
        if end < 0:
            raise BadFilterPattern("'[' has no closing ']'")
        return _Atom(_parse_character_class(pattern[offset + 1 : end])), end + 1
    if pattern[offset] == "\\":
        if offset + 1 == len(pattern):
            raise BadFilterPattern("it ends with an unescaped '\\'")
        offset += 1
    return _Atom(frozenset(pattern[offset])), offset + 1


def _parse_character_class(text: str) -> frozenset[str]:
    if not text:
        raise BadFilterPattern("'[]' is empty")
    characters: set[str] = set()
    offset = 0
    while offset < len(text):
        first, last = text[offset], text[offset]
        if text[offset + 1 : offset + 2] == "-" and offset + 2 < len(text):
            last = text[offset + 2]
            offset += 2
        offset += 1
        is_alphanumeric = all(bound.isascii() and (bound.isalpha() or bound.isdigit()) for bound in (first, last))
        if first != last and not (is_alphanumeric and first.isdigit() == last.isdigit() and first < last):
            raise BadFilterPattern(f"'{first}-{last}' is not a valid range; ranges must be within a-z, A-Z or 0-9")
        characters.update(chr(code) for code in range(ord(first), ord(last) + 1))
    return frozenset(characters)
