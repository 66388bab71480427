"""Values that must never be stored or sent: each is replaced by `***` before a line leaves the runner.

Where masks overlap, all that any of them covers is hidden, as GitHub's SecretMasker does. Colours and control
characters within a value hide it from nobody, since no terminal shows them. An automaton finds where a value may begin,
whatever their number; then the value itself is compared.
"""

import re
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from threading import Lock
from typing import Final

from ahocorasick_rs import AhoCorasick

from coterie.formats.lines import COMMANDS, DIRECTIONS
from coterie.ports.tasks import LogWriter
from coterie.runner.output.mask_spellings import Margin, spellings

MASKS_MAX: Final = 200_000
"""All spellings counted: a private key of 50 lines has about 500. Who tells more sees nothing but stars."""
START_CHARS: Final = 16
"""The beginning of a value that the automaton looks for: with whole values it would grow as large as they are."""
COMPARED_CHARS_MAX: Final = 64 * 1024 * 1024
"""A text that would take longer to look through is hidden whole: about 10 ms."""
SPELLED_CHARS_MAX: Final = 256 * 1024 * 1024
"""The length of all spellings: the secrets of GitHub have 48 KiB at most."""
STARTS_MAX: Final = 4_000
"""The beginnings in one automaton: it is built in some milliseconds."""
_STARS: Final = "***"
_NO_MORE: Final = object()
_NO_COLOUR: Final = "\x1b[0m"
_UNSEEN: Final = re.compile(f"{COMMANDS}|{DIRECTIONS}")
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")
"""With what each of the unseen begins: much faster to find in a text that has none."""
_BRACKETS: Final = re.compile(r"[{}\[\]()]{0,2},?")

Range = tuple[int, int]


class Masker:
    """Replaces the values it was told, in all of their spellings, and each line of one with several."""

    def __init__(self, values: Iterable[str] = ()) -> None:
        self._told = deque(values)
        self._lock = Lock()  # some of what a job logs comes from threads
        self._learning: Iterator[None] = iter(())
        self._margins: dict[str, Margin] = {}
        self._by_start: dict[str, list[str]] = {}
        self._finders: list[_Finder] = []
        self._reach = 0
        self._spelled_chars = 0

    def add(self, value: str) -> None:
        """Masks `value` from now on."""
        self._told.append(value)

    def learn(self) -> bool:
        """Does a small part of the work that new values are; False if none is left. What is asked does the rest."""
        if not self._told:
            return False
        with self._lock:
            if next(self._learning, _NO_MORE) is _NO_MORE and self._told:
                self._learning = self._learn(self._told[0])
        return bool(self._told)

    @property
    def reach(self) -> int:
        """The length of the longest text that is hidden as one."""
        self._learn_all()
        return self._reach

    def mask(self, text: str) -> str:
        """The text without any of the values."""
        if not self._margins and not self._told:
            return text
        ranges = self._ranges(text)
        if not ranges:
            return text
        parts: list[str] = []
        at = 0
        for start, end in ranges:
            parts += (text[at:start], _STARS, _NO_COLOUR if "\x1b" in text[start:end] else "")
            at = end
        return "".join((*parts, text[at:]))

    def holds(self, text: str) -> bool:
        """Does the text hold one of the values?"""
        if not self._margins and not self._told:
            return False
        return bool(self._ranges(text))

    def cut(self, text: str, at: int) -> int:
        """Finds the place at `at` or near it to cut a text that goes on: a hidden part stays in one piece."""
        for start, end in self._ranges(text[: at + self.reach]):
            if start < at < end:
                return start or end
        return at

    def _ranges(self, text: str) -> list[Range]:
        """The ranges to hide, in order; those that touch are one."""
        self._learn_all()
        if self._is_full():
            return [(0, len(text))] if text else []
        ranges = self._found(text)
        if _CONTROL.search(text) is None:
            return ranges
        shown = _Shown(text)
        return _merged((*ranges, *map(shown.written, self._found(shown.text))))

    def _found(self, text: str) -> list[Range]:
        found = [place for finder in self._finders for place in finder.find(text)]
        return self._compared(text, sorted(found)) if found else []

    def _compared(self, text: str, found: list[tuple[int, str]]) -> list[Range]:
        merged: list[Range] = []
        compared = 0
        for at, start in found:
            for value in self._by_start[start]:
                compared += len(value)
                if text.startswith(value, at):
                    before, after = self._margins[value]
                    _merge(merged, max(at - before, 0), min(at + len(value) + after, len(text)))
            if compared > COMPARED_CHARS_MAX:
                return [(0, len(text))]
        return merged

    def _is_full(self) -> bool:
        return len(self._margins) > MASKS_MAX or self._spelled_chars > SPELLED_CHARS_MAX

    def _learn_all(self) -> None:
        """Most maskers are never asked anything, so that values wait until then."""
        while self.learn():
            pass

    def _learn(self, value: str) -> Iterator[None]:
        """Spells out a value, and looks for it from then on."""
        starts: list[str] = []
        for text, margin in chain.from_iterable(spellings(_sound(part)) for part in _parts(value)):
            if self._is_full():
                break
            starts += self._add(text, margin)
            if len(starts) >= STARTS_MAX:
                self._look_for(starts)
                starts = []
            yield
        if starts:
            self._look_for(starts)
        self._told.popleft()

    def _add(self, text: str, margin: Margin) -> Iterator[str]:
        """Notes a spelling; tells its beginning if that was not looked for before."""
        start, known = text[:START_CHARS], self._margins.get(text)
        if known is None:
            self._spelled_chars += len(text)
            if start not in self._by_start:
                yield start
            self._by_start.setdefault(start, []).append(text)
        else:
            margin = Margin(*map(max, known, margin))
        self._margins[text] = margin
        self._reach = max(self._reach, len(text) + sum(margin))

    def _look_for(self, starts: list[str]) -> None:
        """Adds an automaton. It takes in smaller ones, so that there are few, and each is seldom built anew."""
        finders = list(self._finders)
        while finders and len(finders[-1].starts) <= min(2 * len(starts), STARTS_MAX - len(starts)):
            starts = [*finders.pop().starts, *starts]
        self._finders = [*finders, _Finder(starts)]


def _parts(value: str) -> Iterator[str]:
    """The value, and each of its lines, without the blanks around them too, as written and as shown.

    A line with nothing but a bracket, as in the JSON of a service account's key, tells no secret: hidden, it would take
    along every object in the log and in the outputs.
    """
    known: set[str] = set()
    lines = (line for line in map(str.strip, value.splitlines()) if not _BRACKETS.fullmatch(line))
    for line in chain((value, value.strip()), lines):
        for part in (line, _UNSEEN.sub("", line)):
            if part.strip() and part not in known:
                known.add(part)
                yield part


class _Shown:
    """The characters of a text that a terminal shows, and their places in it."""

    def __init__(self, written: str) -> None:
        parts: list[str] = []
        self._starts, self._skipped = [0], [0]
        at = length = 0
        for found in _UNSEEN.finditer(written):
            parts.append(written[at : found.start()])
            length += found.start() - at
            at = found.end()
            self._starts.append(length)
            self._skipped.append(at - length)
        self.text = "".join((*parts, written[at:]))

    def written(self, shown: Range) -> Range:
        """The range of the whole text for one of the shown."""
        return self._place(shown[0]), self._place(shown[1] - 1) + 1

    def _place(self, at: int) -> int:
        return at + self._skipped[bisect_right(self._starts, at) - 1]


class _Finder:
    """Finds where one of the texts `starts` stands."""

    def __init__(self, starts: Sequence[str]) -> None:
        self.starts = starts
        self._automaton = AhoCorasick(starts)

    def find(self, text: str) -> list[tuple[int, str]]:
        """Each place with what begins there."""
        try:
            found = self._automaton.find_matches_as_indexes(text, overlapping=True)
        except UnicodeEncodeError:  # half a surrogate pair, which no file has but an expression can make
            found = self._automaton.find_matches_as_indexes(_sound(text), overlapping=True)
        return [(at, self.starts[index]) for index, at, _ in found]


def _merged(ranges: Iterable[Range]) -> list[Range]:
    merged: list[Range] = []
    for start, end in sorted(ranges):
        _merge(merged, start, end)
    return merged


def _merge(ranges: list[Range], start: int, end: int) -> None:
    """Adds a range; with a margin it may begin before the last ones."""
    while ranges and start <= ranges[-1][1]:
        last = ranges.pop()
        start, end = min(start, last[0]), max(end, last[1])
    ranges.append((start, end))


def _sound(text: str) -> str:
    """The text with `?` for each half of a surrogate pair: as long as it was."""
    return text.encode("utf-8", "replace").decode()


class MaskedLog:
    """Hides what the masker knows in every line, whoever writes it (ports.tasks.LogWriter)."""

    def __init__(self, log: LogWriter, masker: Masker) -> None:
        self._log = log
        self._masker = masker

    def line(self, text: str) -> None:
        """Adds a line with the present time, or several."""
        if self._masker.holds(text):
            text = "\n".join(map(self._masker.mask, text.split("\n"))) if "\n" in text else self._masker.mask(text)
        self._log.line(text)
