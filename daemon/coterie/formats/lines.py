"""The text that programs print: cut into lines, and what in it commands a terminal."""

import codecs
import io
from collections.abc import Iterator
from typing import Final, Protocol

LINE_CHARS_MAX = 64 * 1024


def place_in(size: int, offset: int) -> int:
    """The byte that an offset into a log means: a negative one counts from the end."""
    return offset if offset >= 0 else max(size + offset, 0)


class Cutter(Protocol):
    """Knows what must stay in one piece."""

    @property
    def reach(self) -> int:
        """The length of the longest text that must."""
        ...

    def cut(self, text: str, at: int) -> int:
        """The place at which to cut `text`, at `at` or near it; never 0."""
        ...


class LineSplitter:
    """Lines end with LF, CRLF or CR, as GitHub's runner reads them; invalid UTF-8 becomes U+FFFD.

    A line longer than `chars_max` is told in pieces, so that memory stays bounded; `cutter` says where to cut it.
    """

    def __init__(self, chars_max: int = LINE_CHARS_MAX, cutter: Cutter | None = None) -> None:
        utf8 = codecs.getincrementaldecoder("utf-8")("replace")
        self._decoder = io.IncrementalNewlineDecoder(utf8, translate=True)
        self._chars_max = chars_max
        self._cutter = cutter
        self._rest: list[str] = []
        self._rest_chars = 0

    def blocks(self, data: bytes) -> Iterator[str]:
        """The lines that `data` completes, as many in one text as there are, with line feeds between them."""
        text = self._decoder.decode(data)
        end = text.rfind("\n")
        if end < 0 or self._rest_chars + len(text) > self._chars_max:
            yield from self._lines(text)
            return
        self._keep(text[:end])
        yield self._taken()
        self._keep(text[end + 1 :])

    def feed(self, data: bytes) -> Iterator[str]:
        """The lines that `data` completes."""
        return self._lines(self._decoder.decode(data))

    def _lines(self, text: str) -> Iterator[str]:
        first, *more = text.split("\n")
        self._keep(first)
        if more:
            *lines, last = more
            yield from self._pieces(self._taken())
            for line in lines:
                if len(line) <= self._chars_max:
                    yield line
                else:
                    yield from self._pieces(line)
            self._keep(last)
        ahead = 0 if self._cutter is None else self._cutter.reach
        if self._rest_chars >= self._chars_max + ahead:
            rest = self._taken()
            while len(rest) >= self._chars_max + ahead:
                at = self._cut(rest)
                yield rest[:at]
                rest = rest[at:]
            self._keep(rest)

    def end(self) -> Iterator[str]:
        """Returns the last line, if it did not end."""
        yield from self._lines(self._decoder.decode(b"", final=True))  # a CR that was last is a line end by now
        last = self._taken()
        if last:
            yield from self._pieces(last)

    def _keep(self, text: str) -> None:
        if text:
            self._rest.append(text)
            self._rest_chars += len(text)

    def _taken(self) -> str:
        rest = "".join(self._rest)
        self._rest, self._rest_chars = [], 0
        return rest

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
"""Control sequences, strings for a terminal up to the end of their line, and control characters. Source: ECMA-48."""
DIRECTIONS: Final = r"[\u202a-\u202e\u2066-\u2069]"
"""Characters that make a terminal show the rest of a line in another order. Source: Unicode Standard Annex 9."""
