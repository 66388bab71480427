"""Secret masking: each secret is replaced by `***` before a line leaves the runner.

Overlapping matches are merged, as in GitHub's SecretMasker. Color codes and control characters inside a secret do not
prevent a match, because terminals do not display them. An Aho-Corasick automaton finds candidate positions regardless
of the number of secrets, and the full value is then compared.

Only whole secrets within one line match. The last line of wrapped base64 can show up to five bytes of a secret, because
masking so short a text would hide unrelated output.
"""

import re
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from threading import Lock
from typing import Final
from urllib.parse import unquote

from ahocorasick_rs import AhoCorasick

from coterie.formats.lines import BIDI_CONTROLS, CONTROL_CHARACTERS, TERMINAL_CONTROLS
from coterie.formats.secret_encodings import Margin, iter_encodings

MASKS_MAX: Final = 200_000
"""The maximum number of encodings. If it is exceeded, all output is masked.

For comparison, a 50-line private key has about 500 encodings.
"""
PREFIX_CHARS: Final = 16
"""The length of the prefixes in the automaton. Indexing whole values would make it as large as the secrets."""
COMPARED_CHARS_MAX: Final = 64 * 1024 * 1024
"""The comparison budget for one text, about 10 ms. A text that exceeds it is masked entirely."""
CANDIDATES_MAX: Final = 50_000
"""The number of positions in one text at which secrets may start. A text with more is masked entirely."""
_WINDOW_CHARS: Final = 16 * 1024
"""The automata return all their matches at once, so they search a long text in parts."""
ENCODED_CHARS_MAX: Final = 256 * 1024 * 1024
"""The maximum total length of all encodings. A GitHub secret is at most 48 KiB."""
PREFIXES_MAX: Final = 4_000
"""The maximum number of prefixes in one automaton, so that it is built in a few milliseconds."""
CHANCE_MATCH_CHARS_MAX: Final = 7
"""A longer secret occurs in a hash or a run ID less than once in ten million."""
_HEXADECIMAL_ID: Final = re.compile(r"[0-9a-f]{7,}")
_STARS: Final = "***"
_EXHAUSTED: Final = object()
_RESET_COLOR: Final = "\x1b[0m"
_INVISIBLE: Final = re.compile(f"{TERMINAL_CONTROLS}|{BIDI_CONTROLS}")
_CONTROL: Final = re.compile(CONTROL_CHARACTERS)
_UNFINISHED_SEQUENCE: Final = re.compile(r"\x1b\[[0-?]*[ -/]*\Z")
_URL_WITH_PASSWORD: Final = re.compile(r"(\w{1,32}://[^/:\s]*:)([^/\s]{8,})(@\S*)")
_BRACKETS: Final = re.compile(r"[{}\[\]()]{0,2},?")

Range = tuple[int, int]


class Masker:
    """Masks the registered values in all of their encodings, and each line of a multi-line value.

    Lines and encodings with fewer than `chars_min` characters are left alone.
    """

    def __init__(self, values: Iterable[str] = (), chars_min: int = 1) -> None:
        self._chars_min = chars_min
        self._pending = deque(values)
        self._lock = Lock()  # jobs also log from threads
        self._indexing: Iterator[None] = iter(())
        self._margins: dict[str, Margin] = {}
        self._by_prefix: dict[str, list[str]] = {}
        self._finders: list[_PrefixFinder] = []
        self._lookahead = 0
        self._encoded_chars = 0

    def add(self, value: str) -> None:
        """Mask `value` from now on."""
        self._pending.append(value)

    def index_pending(self) -> bool:
        """Do a small amount of indexing for new values, and return whether any work remains.

        Queries complete the remaining work on demand.
        """
        if not self._pending:
            return False
        with self._lock:
            if next(self._indexing, _EXHAUSTED) is _EXHAUSTED and self._pending:
                self._indexing = self._index_value(self._pending[0])
        return bool(self._pending)

    @property
    def lookahead(self) -> int:
        """The length of the longest span that a single match can mask."""
        self._index_all()
        return self._lookahead

    def mask(self, text: str) -> str:
        """Return `text` with all secrets replaced by `***`."""
        if not self._margins and not self._pending:
            return text
        ranges = self._find_ranges(text)
        if not ranges:
            return text
        parts: list[str] = []
        position = 0
        for start, end in ranges:
            parts += (text[position:start], _STARS, _RESET_COLOR if "\x1b" in text[start:end] else "")
            position = end
        return "".join((*parts, text[position:]))

    def contains_secret(self, text: str) -> bool:
        """Return whether `text` contains a secret."""
        if not self._margins and not self._pending:
            return False
        self._index_all()
        if self._is_full():
            return bool(text)
        if self._find_matches(text):
            return True
        return _CONTROL.search(text) is not None and bool(self._find_matches(_INVISIBLE.sub("", text)))

    def count_secrets(self, text: str) -> int:
        """Return the number of places that `mask` would replace."""
        return len(self._find_ranges(text))

    def reveals_secret(self, text: str) -> bool:
        """Return whether `text` contains a secret, other than by chance.

        A short secret, such as the port 22, often occurs in a hash, a commit ID or a run ID. Refusing such a name would
        make jobs fail at random.
        """
        return self.contains_secret(text) and not all(_is_chance(text, *found) for found in self._find_ranges(text))

    def find_split(self, text: str, at: int) -> int:
        """Return a position at or near `at` where `text` can be split without dividing a secret.

        If the line continues after `text`, at least `lookahead` characters must follow `at`.
        """
        if not self.lookahead:
            return at
        if _CONTROL.search(text):
            at = self._find_visible_split(text, at)
        return self._find_plain_split(text, at)

    def _find_visible_split(self, text: str, at: int) -> int:
        """Invisible characters can make a secret longer than `lookahead`, so only visible ones count."""
        visible = _VisibleText(_UNFINISHED_SEQUENCE.sub("", text))
        position = len(_INVISIBLE.sub("", text[:at]))
        may_continue = len(text) >= at + self._lookahead
        if may_continue and len(visible.text) > self._lookahead:
            position = min(position, len(visible.text) - self._lookahead)
        if position >= len(visible.text):
            return at
        return visible.to_original_position(self._find_plain_split(visible.text, position)) or at

    def _find_plain_split(self, text: str, at: int) -> int:
        """Search only near `at`. The whole text could exceed the limits of a search, which then locates nothing."""
        offset = max(at - 2 * self._lookahead, 0)
        for start, end in self._find_matches(text[offset : at + self._lookahead]):
            if start < at - offset < end:
                return offset + (start or end)
        return at

    def _find_ranges(self, text: str) -> list[Range]:
        """Return the sorted ranges to mask, with adjacent ranges merged."""
        self._index_all()
        if self._is_full():
            return [(0, len(text))] if text else []
        ranges = self._find_matches(text)
        if _CONTROL.search(text) is None:
            return ranges
        visible = _VisibleText(text)
        return _merge_all((*ranges, *map(visible.to_original_range, self._find_matches(visible.text))))

    def _find_matches(self, text: str) -> list[Range]:
        candidates: list[tuple[int, str]] = []
        for start in range(0, len(text), _WINDOW_CHARS):
            window = text[start : start + _WINDOW_CHARS + PREFIX_CHARS]
            for finder in self._finders:
                candidates += [(start + at, prefix) for at, prefix in finder.find(window) if at < _WINDOW_CHARS]
            if len(candidates) > CANDIDATES_MAX:
                return [(0, len(text))]
        return self._verify_candidates(text, sorted(candidates)) if candidates else []

    def _verify_candidates(self, text: str, candidates: list[tuple[int, str]]) -> list[Range]:
        merged: list[Range] = []
        compared = 0
        for position, prefix in candidates:
            for value in self._by_prefix[prefix]:
                compared += len(value)
                if text.startswith(value, position):
                    before, after = self._margins[value]
                    _merge(merged, max(position - before, 0), min(position + len(value) + after, len(text)))
            if compared > COMPARED_CHARS_MAX:
                return [(0, len(text))]
        return merged

    def _is_full(self) -> bool:
        return len(self._margins) > MASKS_MAX or self._encoded_chars > ENCODED_CHARS_MAX

    def _index_all(self) -> None:
        """Index all pending values. Indexing is deferred because most maskers are never queried."""
        while self.index_pending():
            pass

    def _index_value(self, value: str) -> Iterator[None]:
        """Index all encodings of a value, yielding after each one."""
        prefixes: list[str] = []
        parts = (_replace_surrogates(part) for part in _iter_variants(value) if len(part) >= self._chars_min)
        for text, margin in chain.from_iterable(map(iter_encodings, parts)):
            if self._is_full():
                break
            if len(text) >= self._chars_min:
                prefixes += self._add_encoding(text, margin)
            if len(prefixes) >= PREFIXES_MAX:
                self._add_finder(prefixes)
                prefixes = []
            yield
        if prefixes:
            self._add_finder(prefixes)
        self._pending.popleft()

    def _add_encoding(self, text: str, margin: Margin) -> Iterator[str]:
        """Register an encoding, and yield its prefix if the prefix is new."""
        prefix = text[:PREFIX_CHARS]
        existing_margin = self._margins.get(text)
        if existing_margin is None:
            self._encoded_chars += len(text)
            if prefix not in self._by_prefix:
                yield prefix
            self._by_prefix.setdefault(prefix, []).append(text)
        else:
            margin = Margin(*map(max, existing_margin, margin))
        self._margins[text] = margin
        self._lookahead = max(self._lookahead, len(text) + sum(margin))

    def _add_finder(self, prefixes: list[str]) -> None:
        """Add an automaton for `prefixes`.

        Smaller automata are merged into the new one, which keeps both the number of automata and the number of rebuilds
        low.
        """
        finders = list(self._finders)
        while finders and len(finders[-1].prefixes) <= min(2 * len(prefixes), PREFIXES_MAX - len(prefixes)):
            prefixes = [*finders.pop().prefixes, *prefixes]
        self._finders = [*finders, _PrefixFinder(prefixes)]


def _is_chance(text: str, start: int, end: int) -> bool:
    """Return whether a match is short, and is at most half of a hexadecimal ID."""
    length = end - start
    if length > CHANCE_MATCH_CHARS_MAX:
        return False
    reach = 2 * CHANCE_MATCH_CHARS_MAX
    return any(
        found.start() <= start and end <= found.end() and 2 * length <= len(found[0])
        for found in _HEXADECIMAL_ID.finditer(text, max(start - reach, 0), end + reach)
    )


def _iter_variants(value: str) -> Iterator[str]:
    """Yield the value, its stripped form, lines and passwords, each with and without invisible characters.

    Lines with only brackets, as in a JSON service account key, are skipped. They reveal nothing, and masking them would
    affect every JSON object in the log and in the outputs.
    """
    seen: set[str] = set()
    lines = (line for line in map(str.strip, value.splitlines()) if not _BRACKETS.fullmatch(line))
    for line in chain((value, value.strip()), lines, _iter_passwords(value)):
        for part in (line, _INVISIBLE.sub("", line)):
            if part.strip() and part not in seen:
                seen.add(part)
                yield part


def _iter_passwords(value: str) -> Iterator[str]:
    """Programs print the parts of a URL. In `postgres://postgres:postgres@db`, the password is only a usual word."""
    for before, password, after in _URL_WITH_PASSWORD.findall(value) if "://" in value else ():
        if password not in f"{before} {after}":
            yield from (password, unquote(password))


class _VisibleText:
    """The characters of a text that a terminal displays, with a mapping back to their original positions."""

    def __init__(self, original: str) -> None:
        parts: list[str] = []
        self._starts = [0]
        self._skipped = [0]
        position = length = 0
        for match in _INVISIBLE.finditer(original):
            parts.append(original[position : match.start()])
            length += match.start() - position
            position = match.end()
            self._starts.append(length)
            self._skipped.append(position - length)
        self.text = "".join((*parts, original[position:]))

    def to_original_range(self, visible_range: Range) -> Range:
        """Map a range in the visible text to a range in the original text."""
        return self.to_original_position(visible_range[0]), self.to_original_position(visible_range[1] - 1) + 1

    def to_original_position(self, position: int) -> int:
        return position + self._skipped[bisect_right(self._starts, position) - 1]


class _PrefixFinder:
    """Finds all occurrences of a set of prefixes."""

    def __init__(self, prefixes: Sequence[str]) -> None:
        self.prefixes = prefixes
        self._automaton = AhoCorasick(prefixes)

    def find(self, text: str) -> list[tuple[int, str]]:
        """Return the position and prefix of each occurrence."""
        try:
            matches = self._automaton.find_matches_as_indexes(text, overlapping=True)
        except UnicodeEncodeError:  # a lone surrogate, which only an expression can produce
            matches = self._automaton.find_matches_as_indexes(_replace_surrogates(text), overlapping=True)
        return [(position, self.prefixes[index]) for index, position, _ in matches]


def _merge_all(ranges: Iterable[Range]) -> list[Range]:
    merged: list[Range] = []
    for start, end in sorted(ranges):
        _merge(merged, start, end)
    return merged


def _merge(ranges: list[Range], start: int, end: int) -> None:
    """Add a range and merge any overlaps. Because of its margin, the new range may start before earlier ranges."""
    while ranges and start <= ranges[-1][1]:
        last = ranges.pop()
        start = min(start, last[0])
        end = max(end, last[1])
    ranges.append((start, end))


def _replace_surrogates(text: str) -> str:
    """Replace each lone surrogate with `?`, preserving the length."""
    return text.encode("utf-8", "replace").decode()
