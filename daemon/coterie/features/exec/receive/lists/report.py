"""Says which items of a list have failed, and what to do next."""

import sys
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from coterie.cli.render.lists import format_errors, format_result
from coterie.cli.render.output import colorize, print_message, print_success
from coterie.features.exec.invocation import REVEAL_ADVICE
from coterie.features.exec.receive.outcome import format_output, print_left_hints
from coterie.features.exec.receive.shortened_lists import print_some
from coterie.formats.file_archive import escape_name
from coterie.formats.humanize import format_count, truncate_to_line
from coterie.formats.map_progress import TEXT_CHARS_MAX, ErrorGroup, NamedItem
from coterie.lists.records import Row
from coterie.lists.tallies import count_failure, select_commonest
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.formats.documents import MapDocument, RunDocument

QUOTED_ITEMS_MAX: Final = 5
QUOTED_LINES_MAX: Final = 10
"""Linters and `diff` explain a failure on standard output, so the start of that is shown for the first items."""


class FailureReport:
    def __init__(self, run: str, retry: str) -> None:
        self._run = run
        self._retry = retry
        self._has_failed = bytearray()
        self._errors: dict[str, ErrorGroup] = {}
        self._quotes: list[str] = []
        self._printing_count = 0
        """The failed items that have standard output."""
        self.count = 0
        self.left_advice = ""
        """That of the first item which has left files."""
        self._has_withheld = False
        self._noisy_count = 0
        """The successful items that have written to standard error."""
        self._noisy_example = ""

    def has(self, position: int) -> bool:
        return position < len(self._has_failed) and bool(self._has_failed[position])

    def add_success(self, row: Row) -> None:
        if row.stderr_tail:
            self._noisy_count += 1
            example = f"item {row.number}: {truncate_to_line(row.stderr_tail, TEXT_CHARS_MAX)}"
            self._noisy_example = self._noisy_example or example

    def add(self, row: Row, stdout: Iterator[bytes] | None) -> None:
        """`stdout` is None if the user already gets it."""
        self._has_failed += bytes(max(0, row.position + 1 - len(self._has_failed)))
        self._has_failed[row.position] = 1
        self.count += 1
        self.left_advice = self.left_advice or row.left_advice
        self._has_withheld |= row.is_withheld
        item = escape_name(row.item)[:TEXT_CHARS_MAX]
        count_failure(self._errors, row, NamedItem(row.number, item))
        if stdout is not None and row.stdout_size:
            self._printing_count += 1
            if self._printing_count <= QUOTED_ITEMS_MAX:
                lines = next(stdout).decode(errors="replace").splitlines()[:QUOTED_LINES_MAX]
                self._quotes += f"{item} printed:", *(f"  {truncate_to_line(line, TEXT_CHARS_MAX)}" for line in lines)

    def print_details(self, run: "RunDocument") -> None:
        for line in format_errors(select_commonest(self._errors.values()), self.count, "item {}".format):
            print_message(line)
        print_some(self._quotes)
        if problem := run["maps"][0].get("problem"):
            print_message(f"error: {problem}")

    def print_conclusion(self, run: "RunDocument", progress: "MapDocument", *, is_delivered: bool) -> None:
        """The last line is the result, unless an error about the delivery has to be the last word."""
        result = format_result(run, progress)
        if self._noisy_count:
            items = format_count(self._noisy_count, "successful item")
            print_message(f"{items} wrote to standard error, such as {self._noisy_example}")
        if run["status"] == "success" and not self.count:
            if is_delivered:
                print_success(result)
            return
        if self._printing_count:
            print_message(f"for the output of failed items: {format_output(self._run)} --json")
        print_message(f"for the log: coterie logs {self._run[:RUN_CHARS_SHOWN]}{' --log-failed' * bool(self.count)}")
        if self.left_advice:
            print_left_hints(self._run, self.left_advice)
        elif self._has_withheld:
            print_left_hints(self._run, REVEAL_ADVICE)
            print_message(f"to retry: {self._retry}")
        else:
            print_message(f"to retry: {self._retry}")
        if run["status"] == "success":
            print_success(f"{result}, which --max-failures allows")
        else:
            print_message(f"{colorize('✗', 'red', sys.stderr)} {result}" if sys.stderr.isatty() else result)


def encode_list(items: Sequence[str]) -> bytes:
    """Return a file that `--each` reads as these items, or `--each-row` if they are rows."""
    end = "\0" if any("\n" in item or "\r" in item for item in items) else "\n"
    return "".join(item + end for item in items).encode(errors="surrogateescape")
