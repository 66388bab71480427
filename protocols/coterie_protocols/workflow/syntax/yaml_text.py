"""Decode an untrusted YAML file, and find positions and comments in its text."""

import re
from collections.abc import Callable, Iterator
from typing import Final, cast

import yaml
from yaml.events import Event, ScalarEvent, StreamEndEvent
from yaml.scanner import ScannerError

from coterie_protocols.workflow.model import Position, Problem

FILE_BYTES_MAX: Final = 2 * 1024 * 1024
START: Final = Position(1, 1)
_UNPRINTABLE = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
LINE_BREAK = re.compile("\r\n|[\n\r\x85\u2028\u2029]")
_COMMENT = re.compile(r"(?<!\S)#")
_Mark = tuple[int, int]
"""A zero-based line and column, as used by libyaml."""
_PAST_END: Final = (FILE_BYTES_MAX, 0)


class YamlProblem(Exception):
    """A fatal error that stops a file from being parsed."""

    def __init__(self, message: str, position: Position) -> None:
        super().__init__(message)
        self.problem = Problem(message, position)


def find_comments_untrusted(source: str | bytes, pattern: re.Pattern[str]) -> Iterator[tuple[int, re.Match[str]]]:
    """Yield the line number and match of each comment that matches `pattern`, up to the first syntax error.

    The pattern is matched starting at the `#`. A `#` inside a scalar, such as a comment in a script, is ignored.
    """
    try:
        text = decode_text_untrusted(source)
    except YamlProblem:
        return
    scalars = _iter_scalar_spans(text)
    start, end = (0, 0), (0, 0)
    for line, content in enumerate(LINE_BREAK.split(text)):
        for hash_sign in _COMMENT.finditer(content):
            comment = pattern.match(content, hash_sign.start())
            if comment is None:
                continue
            while end <= (line, comment.start()):
                start, end = next(scalars)
            if (line, comment.start()) < start:
                yield line + 1, comment


def _iter_scalar_spans(text: str) -> Iterator[tuple[_Mark, _Mark]]:
    """Yield the start and end of each scalar, followed by a sentinel span.

    The sentinel starts at the first syntax error, or past the end of the file if there is none.
    """
    next_event = cast(Callable[[], Event], yaml.CSafeLoader(text).get_event)
    sentinel_start = _PAST_END
    try:
        while not isinstance(event := next_event(), StreamEndEvent):
            start, end = event.start_mark, event.end_mark
            if isinstance(event, ScalarEvent) and start and end:
                yield (start.line, start.column), (end.line, end.column)
    except yaml.MarkedYAMLError as error:
        is_scanner_error = isinstance(error, ScannerError)  # for an unclosed quote, the context mark is its start
        mark = (error.context_mark if is_scanner_error else None) or error.problem_mark
        sentinel_start = (mark.line, mark.column) if mark else (0, 0)
    yield sentinel_start, _PAST_END


def decode_text_untrusted(source: str | bytes) -> str:
    """Return the text of a file. Raise YamlProblem if it is too large, empty, or not printable UTF-8."""
    data = source.encode("utf-8", "surrogatepass") if isinstance(source, str) else source
    if len(data) > FILE_BYTES_MAX:
        raise YamlProblem(f"the file is {len(data)} bytes; the limit is {FILE_BYTES_MAX}", START)
    text = (source if isinstance(source, str) else _decode_utf8(source)).removeprefix("\ufeff")
    unprintable = _UNPRINTABLE.search(text)
    if unprintable:
        advice = "UTF-16; save it as UTF-8" if unprintable[0] == "\0" and "\0" in text[:4] else "binary"
        message = f"the character U+{ord(unprintable[0]):04X} is not allowed in YAML: the file appears to be {advice}"
        raise YamlProblem(message, offset_to_position(text, unprintable.start()))
    if not text.strip():
        raise YamlProblem("the file is empty", START)
    return text


def _decode_utf8(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        valid_prefix = data[: error.start].decode()
        raise YamlProblem("the file is not valid UTF-8", offset_to_position(valid_prefix, len(valid_prefix))) from None


def offset_to_position(text: str, offset: int) -> Position:
    """Return the line and column of the character at `offset`."""
    lines = LINE_BREAK.split(text[:offset])
    return Position(len(lines), len(lines[-1]) + 1)
