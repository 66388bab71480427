"""Line splitting for program output, and patterns that match terminal control codes."""

import codecs
import io
from collections.abc import Iterator
from typing import Final, Protocol

LINE_CHARS_MAX = 64 * 1024


def place_in(size: int, offset: int) -> int:
    """Return the absolute byte position of a log offset. A negative offset is relative to the end."""
    return offset if offset >= 0 else max(size + offset, 0)


class Cutter(Protocol):
    """A policy for splitting long lines that keeps certain substrings, such as secrets, intact."""

    @property
    def reach(self) -> int:
        """The length of the longest substring that must stay intact."""
        ...

    def cut(self, text: str, at: int) -> int:
        """Return the index at or near `at` where `text` can be split. The result is never 0."""
        ...


class LineSplitter:
    """An incremental splitter for lines that end in LF, CRLF or CR, as in GitHub's runner.

    Invalid UTF-8 becomes U+FFFD. To bound memory use, a line longer than `chars_max` is yielded in chunks, split at the
    positions that `split_policy` chooses.
    """

    def __init__(self, chars_max: int = LINE_CHARS_MAX, split_policy: Cutter | None = None) -> None:
        utf8 = codecs.getincrementaldecoder("utf-8")("replace")
        self._decoder = io.IncrementalNewlineDecoder(utf8, translate=True)
        self._chars_max = chars_max
        self._cutter = split_policy
        self._rest: list[str] = []
        self._rest_chars = 0

    def blocks(self, data: bytes) -> Iterator[str]:
        """Yield the lines that `data` completes, joined by newlines into as few strings as possible."""
        text = self._decoder.decode(data)
        end = text.rfind("\n")
        if end < 0 or self._rest_chars + len(text) > self._chars_max:
            yield from self._lines(text)
            return
        self._keep(text[:end])
        yield self._taken()
        self._keep(text[end + 1 :])

    def feed(self, data: bytes) -> Iterator[str]:
        """Yield the lines that `data` completes."""
        return self._lines(self._decoder.decode(data))

    def _lines(self, text: str) -> Iterator[str]:
        first, *following = text.split("\n")
        self._keep(first)
        if following:
            *lines, last = following
            yield from self._pieces(self._taken())
            for line in lines:
                if len(line) <= self._chars_max:
                    yield line
                else:
                    yield from self._pieces(line)
            self._keep(last)
        lookahead = 0 if self._cutter is None else self._cutter.reach
        if self._rest_chars >= self._chars_max + lookahead:
            buffered = self._taken()
            while len(buffered) >= self._chars_max + lookahead:
                at = self._cut(buffered)
                yield buffered[:at]
                buffered = buffered[at:]
            self._keep(buffered)

    def end(self) -> Iterator[str]:
        """Yield the last line if it has no line terminator."""
        yield from self._lines(self._decoder.decode(b"", final=True))  # a trailing CR now ends its line
        last = self._taken()
        if last:
            yield from self._pieces(last)

    def _keep(self, text: str) -> None:
        if text:
            self._rest.append(text)
            self._rest_chars += len(text)

    def _taken(self) -> str:
        buffered = "".join(self._rest)
        self._rest, self._rest_chars = [], 0
        return buffered

    def _pieces(self, line: str) -> Iterator[str]:
        while len(line) > self._chars_max and (at := self._cut(line)) < len(line):
            yield line[:at]
            line = line[at:]
        yield line

    def _cut(self, text: str) -> int:
        return self._chars_max if self._cutter is None else self._cutter.cut(text, self._chars_max)


COMMANDS: Final = (
    r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b[\]PX^_][^\x07\x1b\n]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]?|[\x00-\x08\x0b-\x1f\x7f-\x9f]"
)
"""Escape sequences, control strings (up to the end of the line) and control characters. Source: ECMA-48."""
DIRECTIONS: Final = r"[\u202a-\u202e\u2066-\u2069]"
"""Bidirectional control characters, which reorder the rest of a line. Source: Unicode Standard Annex 9."""
