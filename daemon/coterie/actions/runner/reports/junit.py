"""Reads JUnit XML reports, which are untrusted input. Every text is masked before it is shortened."""

import codecs
import re
from collections.abc import Iterable
from typing import BinaryIO, Final
from xml.parsers import expat

import trio

from coterie.actions.runner.output.masks import Masker
from coterie.actions.runner.reports.durations import FileDurations
from coterie.formats.failure_summary import summarize_failure
from coterie.formats.lines import strip_control_characters
from coterie_protocols.scheduling.tasks.step_records import (
    FAILED_TESTS_MAX,
    MESSAGE_CHARS_MAX,
    TEST_TEXT_CHARS_MAX,
    TESTS_MAX,
    FailedTest,
    JobTests,
    compute_test_id,
)

BYTES_MAX: Final = 64 * 1024 * 1024
"""The size of all reports of a job."""
ELEMENTS_MAX: Final = 1_000_000
NESTING_MAX: Final = 64
TAG_BYTES_MAX: Final = 4 * 1024 * 1024
"""The parser holds a whole tag in memory, and rereads it with each chunk."""
UNNAMED_TEST: Final = "(unnamed test)"
_UTF_16: Final = {b"\xff\xfe": "utf-16", b"\xfe\xff": "utf-16", b"<\0": "utf-16-le", b"\0<": "utf-16-be"}
"""The encodings by a file's first two bytes. These are converted, because control characters are removed as bytes."""
_CHUNK_BYTES: Final = 256 * 1024
_NAMES_PER_CHECK: Final = 1000
_GENERIC_MESSAGES: Final = ("", "Failed", "collection failure")
"""What Jest, Go's converters and pytest write when the explanation is in the element's text."""
_FORBIDDEN_BYTES: Final = bytes(set(range(32)) - set(b"\t\n\r\x1b"))
_ESCAPED_CONTROL: Final = re.compile(r"#x([01][0-9A-F])|\ufffd(?=\[[0-9;]*m)")
"""XML cannot contain control characters. pytest writes their codes instead, and Go a replacement character."""


class _Rejected(Exception):
    """The rest of a report is not read."""


class ReportReader:
    """Combines the reports of one job. A test that occurs several times has failed if any occurrence has."""

    def __init__(self, masker: Masker) -> None:
        self._masker = masker
        self._passed: list[str] = []
        self._failed: dict[str, FailedTest | None] = {}
        """By suite and name, which a NUL separates. Only the first FAILED_TESTS_MAX have a description."""
        self._skipped = self._bytes = self._elements = self._depth = 0
        self.skip_ids: set[str] = set()
        """Identifies each skipped test together with its reason, in the reports that provide durations."""
        self._problems: list[str] = []
        self._key = self._outcome = self._message = ""
        self._text: list[str] = []
        self._parser = expat.ParserCreate()
        self._durations: FileDurations | None = None

    def read(self, name: str, file: BinaryIO, durations: FileDurations | None = None) -> None:
        """Add a report's tests, up to the first error or limit. Call this in a trio worker thread."""
        self._key, self._depth, fed, parsed = "", 0, 0, 0
        self._durations = durations
        try:
            encoding = _UTF_16.get(file.read(2))
            file.seek(0)
            decoder = codecs.getincrementaldecoder(encoding)("replace") if encoding else None
            parser = self._parser = expat.ParserCreate("utf-8" if decoder else None)
            parser.buffer_text = True
            parser.StartDoctypeDeclHandler = _reject_doctype
            parser.StartElementHandler, parser.EndElementHandler = self._start, self._end
            while self._bytes < BYTES_MAX and (chunk := file.read(_CHUNK_BYTES)):
                trio.from_thread.check_cancelled()
                self._bytes += len(chunk)
                chunk = decoder.decode(chunk).encode() if decoder else chunk
                chunk = chunk.translate(None, _FORBIDDEN_BYTES).replace(b"\x1b", b"#x1B")
                parser.Parse(chunk, False)
                fed, parsed = fed + len(chunk), max(parsed, parser.CurrentByteIndex)
                if fed - parsed > TAG_BYTES_MAX:
                    raise _Rejected("a tag is too long")
            if file.read(1):
                raise _Rejected(f"the reports are larger than {BYTES_MAX // 2**20} MiB")
            parser.Parse(b"", True)
        except (_Rejected, expat.ExpatError, ValueError, LookupError, OSError) as error:  # or an unknown encoding
            self._problems.append(f"cannot read all of {name}: {error}")

    def build_results(self, other_problems: Iterable[str] = ()) -> JobTests:
        """Return the results of the reports that were read."""
        passed = [key for key in self._passed if key not in self._failed]
        ids = dict.fromkeys(self._compute_ids(passed))
        for test_id in self._compute_ids(list(self._failed)):  # two names can become equal when they are masked
            ids.pop(test_id, None)
        first, *others = (*self._problems, *other_problems) or ("",)
        count = f" (and {len(others)} more problem{'s' * (len(others) > 1)})" if others else ""
        problem = self._clean(first, TEST_TEXT_CHARS_MAX - len(count)) + count
        described = list(filter(None, self._failed.values()))
        parents = {(test.suite, test.name.rpartition("/")[0]) for test in described}  # in Go, a subtest fails these too
        failures = tuple(sorted(described, key=lambda test: (test.suite, test.name) in parents))
        return JobTests(len(passed), len(self._failed), self._skipped, failures, problem, " ".join(ids))

    def _start(self, tag: str, attributes: dict[str, str]) -> None:
        self._elements += 1
        self._depth += 1
        if self._depth > NESTING_MAX or self._elements > ELEMENTS_MAX:
            raise _Rejected("it has too many elements")
        if self._durations:
            self._durations.start_element(tag, attributes)
        if tag == "testcase":
            if len(self._passed) + len(self._failed) >= TESTS_MAX:
                raise _Rejected(f"there are more than {TESTS_MAX:,} tests")
            suite, name = attributes.get("classname", ""), attributes.get("name", "")
            if not name.strip():
                suite = name = suite.strip() or UNNAMED_TEST
            self._key, self._outcome = f"{'' if suite == name else suite}\0{name}", ""
        elif self._key and tag in ("failure", "error", "skipped") and self._outcome != "failed":
            self._outcome = "skipped" if tag == "skipped" else "failed"
            self._message, self._text = attributes.get("message", ""), []
            self._parser.CharacterDataHandler = self._text.append

    def _end(self, tag: str) -> None:
        self._depth -= 1
        if self._durations and tag == "testsuite":
            self._durations.end_suite()
        if self._outcome:
            self._parser.CharacterDataHandler = None
        if tag != "testcase" or not self._key:
            return
        if not self._outcome:
            self._passed.append(self._key)
        elif self._outcome == "skipped":
            self._skipped += 1
            if self._durations and len(self.skip_ids) < TESTS_MAX:
                self.skip_ids.add(compute_test_id(self._masker.mask(self._key), self._masker.mask(self._message)))
        elif self._key not in self._failed:
            self._failed[self._key] = self._describe_failure() if len(self._failed) < FAILED_TESTS_MAX else None
        self._key = ""

    def _describe_failure(self) -> FailedTest:
        details = self._clean("".join(self._text), MESSAGE_CHARS_MAX)
        message = self._clean(self._message, TEST_TEXT_CHARS_MAX)
        if message in _GENERIC_MESSAGES:
            message = summarize_failure(details.split("\n")) or message
        suite, name = self._split_key(self._key)
        return FailedTest(suite, name, message, details)

    def _compute_ids(self, keys: list[str]) -> Iterable[str]:
        """Cleaning each name would take longer than parsing it, so plain names are recognized in batches."""
        for start in range(0, len(keys), _NAMES_PER_CHECK):
            batch = keys[start : start + _NAMES_PER_CHECK]
            text = " ".join(batch).replace("\0", " ")
            is_plain = text.isprintable() and not _ESCAPED_CONTROL.search(text)
            is_plain = is_plain and not self._masker.contains_secret(text)
            for key in batch:
                parts = key.split("\0") if is_plain and len(key) <= TEST_TEXT_CHARS_MAX else self._split_key(key)
                yield compute_test_id(parts[0].strip(), parts[1].strip())

    def _split_key(self, key: str) -> list[str]:
        return [self._clean(part, TEST_TEXT_CHARS_MAX) for part in key.split("\0")]

    def _clean(self, text: str, chars_max: int) -> str:
        text = self._masker.mask(text)
        if _ESCAPED_CONTROL.search(text):
            text = self._masker.mask(_ESCAPED_CONTROL.sub(lambda match: chr(int(match[1] or "1B", 16)), text))
        return strip_control_characters(text.strip()[:chars_max]).strip()


def _reject_doctype(*_: object) -> None:
    raise _Rejected("it has a DOCTYPE, which could define entities")
