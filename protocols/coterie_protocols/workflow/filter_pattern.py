"""Match `branches`, `tags` and `paths` patterns. GitHub's syntax differs from both fnmatch and gitignore.

`*` matches any characters except `/`, `**` matches any characters, and `[]` matches one of the listed characters. `?`
and `+` are quantifiers for the preceding character, and `\\` escapes the next one. A pattern must match the whole name.
Source: docs.github.com, "Workflow syntax", filter pattern cheat sheet.

With a regular expression, a pattern with many `**` could backtrack for hours. Patterns are therefore compiled to a
state machine, which runs in time linear in the length of the name.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

PATTERN_CHARS_MAX: Final = 1024
_TRANSITION_CACHE_SIZE: Final = 10_000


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

    def accepts(self, character: str) -> bool:
        return (character in self.characters) != self.negated


_ANYTHING: Final = _Atom(frozenset(), negated=True, min_count=0, repeats=True)
_NO_SLASH: Final = _Atom(frozenset("/"), negated=True, min_count=0, repeats=True)
_EPSILON: Final = _Atom(frozenset(), min_count=0)

_States = frozenset[int]


@dataclass(slots=True)
class _Matcher:
    """A nondeterministic state machine for a pattern. In state n, the atoms from index n on remain to be matched.

    `skips` holds additional transitions that consume no input.
    """

    atoms: tuple[_Atom, ...]
    skips: dict[int, int]
    _transitions: dict[tuple[_States, str], _States] = field(default_factory=dict[tuple[_States, str], _States])

    def matches(self, name: str) -> bool:
        states = self._compute_closure({0})
        for character in name:
            states = self._step(states, character)
            if not states:
                return False
        return len(self.atoms) in states

    def _step(self, states: _States, character: str) -> _States:
        next_states = self._transitions.get((states, character))
        if next_states is None:
            if len(self._transitions) >= _TRANSITION_CACHE_SIZE:
                self._transitions.clear()
            accepting = [state for state in states if state < len(self.atoms) and self.atoms[state].accepts(character)]
            successors = {state + 1 for state in accepting} | {
                state for state in accepting if self.atoms[state].repeats
            }
            next_states = self._transitions[(states, character)] = self._compute_closure(successors)
        return next_states

    def _compute_closure(self, states: set[int]) -> _States:
        reached: set[int] = set()
        stack = list(states)
        while stack:
            state = stack.pop()
            if state not in reached:
                reached.add(state)
                if state in self.skips:
                    stack.append(self.skips[state])
                if state < len(self.atoms) and self.atoms[state].min_count == 0:
                    stack.append(state + 1)
        return frozenset(reached)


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


@lru_cache(maxsize=1024)
def _compile_pattern(pattern: str) -> _Matcher:
    if len(pattern) > PATTERN_CHARS_MAX:
        raise BadFilterPattern(f"it is longer than {PATTERN_CHARS_MAX} characters")
    atoms: list[_Atom] = []
    skips: dict[int, int] = {}
    offset = 0
    while offset < len(pattern):
        character = pattern[offset]
        if pattern.startswith("**", offset):
            offset += 2
            if pattern.startswith("/", offset) and (offset == 2 or pattern[offset - 3] == "/"):
                skips[len(atoms)] = len(atoms) + 3  # `**/` also matches zero directories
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
    return _Matcher(tuple(atoms), skips)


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
