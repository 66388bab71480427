"""Line splitting for program output, and patterns that match terminal control codes."""

import codecs
import io
import re
from collections.abc import Iterator
from typing import Final, Protocol

LINE_CHARS_MAX = 64 * 1024


def resolve_log_offset(size: int, offset: int) -> int:
    """Return the absolute byte position of a log offset. A negative offset is relative to the end.

    The result is at most `size`, because clients choose the offset, and a seek beyond the file system's limit fails.
    """
    return min(offset, size) if offset >= 0 else max(size + offset, 0)


class SplitPolicy(Protocol):
    """A policy for splitting long lines that keeps certain substrings, such as secrets, intact."""

    @property
    def lookahead(self) -> int:
        """The length of the longest substring that must stay intact."""
        ...

    def find_split(self, text: str, at: int) -> int:
        """Return the index at or near `at` where `text` can be split. The result is never 0."""
        ...


class LineSplitter:
    """An incremental splitter for lines that end in LF, CRLF or CR, as in GitHub's runner.

    Invalid UTF-8 becomes U+FFFD. To bound memory use, a line longer than `chars_max` is yielded in chunks, split at the
    positions that `split_policy` chooses.
    """

    def __init__(self, chars_max: int = LINE_CHARS_MAX, split_policy: SplitPolicy | None = None) -> None:
        utf8 = codecs.getincrementaldecoder("utf-8")("replace")
        self._decoder = io.IncrementalNewlineDecoder(utf8, translate=True)
        self._chars_max = chars_max
        self._split_policy = split_policy
        self._buffer: list[str] = []
        self._buffer_chars = 0

    def feed_blocks(self, data: bytes) -> Iterator[str]:
        """Yield the lines that `data` completes, joined by newlines into as few strings as possible."""
        text = self._decoder.decode(data)
        end = text.rfind("\n")
        if end < 0 or self._buffer_chars + len(text) > self._chars_max:
            yield from self._split_lines(text)
            return
        self._append(text[:end])
        yield self._take_buffer()
        self._append(text[end + 1 :])

    def feed(self, data: bytes) -> Iterator[str]:
        """Yield the lines that `data` completes."""
        return self._split_lines(self._decoder.decode(data))

    def _split_lines(self, text: str) -> Iterator[str]:
        first, *following = text.split("\n")
        self._append(first)
        if following:
            *lines, last = following
            yield from self._split_long_line(self._take_buffer())
            for line in lines:
                if len(line) <= self._chars_max:
                    yield line
                else:
                    yield from self._split_long_line(line)
            self._append(last)
        if self._buffer_chars < self._chars_max:
            return  # the policy may need time to compute its lookahead
        lookahead = 0 if self._split_policy is None else self._split_policy.lookahead
        if self._buffer_chars >= self._chars_max + lookahead:
            buffered = self._take_buffer()
            while len(buffered) >= self._chars_max + lookahead:
                at = self._find_split(buffered)
                yield buffered[:at]
                buffered = buffered[at:]
            self._append(buffered)

    def finish(self) -> Iterator[str]:
        """Yield the last line if it has no line terminator."""
        yield from self._split_lines(self._decoder.decode(b"", final=True))  # a trailing CR now ends its line
        last = self._take_buffer()
        if last:
            yield from self._split_long_line(last)

    def _append(self, text: str) -> None:
        if text:
            self._buffer.append(text)
            self._buffer_chars += len(text)

    def _take_buffer(self) -> str:
        buffered = "".join(self._buffer)
        self._buffer, self._buffer_chars = [], 0
        return buffered

    def _split_long_line(self, line: str) -> Iterator[str]:
        while len(line) > self._chars_max and (at := self._find_split(line)) < len(line):
            yield line[:at]
            line = line[at:]
        yield line

    def _find_split(self, text: str) -> int:
        return self._chars_max if self._split_policy is None else self._split_policy.find_split(text, self._chars_max)


TERMINAL_CONTROLS: Final = (
    r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b[\]PX^_][^\x07\x1b\n]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]?|[\x00-\x08\x0b-\x1f\x7f-\x9f]"
)
"""Escape sequences, control strings (up to the end of the line) and control characters. Source: ECMA-48."""
BIDI_CONTROLS: Final = r"[\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]"
"""Invisible characters that reorder a line. Source: the Unicode property Bidi_Control."""
CONTROL_CHARACTERS: Final = rf"[\x00-\x08\x0b-\x1f\x7f-\x9f{BIDI_CONTROLS[1:-1]}]"
"""The characters that start a match of either pattern; much faster to search for than whole sequences."""


def strip_control_characters(text: str) -> str:
    """Remove terminal escape sequences and bidirectional controls, and replace unpaired surrogates."""
    return re.sub(f"{TERMINAL_CONTROLS}|{BIDI_CONTROLS}", "", text).encode("utf-8", "replace").decode()
