"""Says which items of a list have failed, and what to do next."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from coterie.cli.render.output import print_message
from coterie.features.exec.outcome import format_output, format_resume
from coterie.features.exec.shortened_lists import LISTED_MAX, print_some
from coterie.formats.file_archive import escape_name
from coterie.formats.humanize import format_count, truncate_to_line
from coterie.formats.lists.records import Row
from coterie.formats.map_progress import TEXT_CHARS_MAX
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.formats.documents import RunDocument

QUOTED_ITEMS_MAX: Final = 5
QUOTED_LINES_MAX: Final = 10
"""Linters and `diff` explain a failure on standard output, so the start of that is shown for the first items."""


class FailureReport:
    def __init__(self, run: str) -> None:
        self._run = run
        self._has_failed = bytearray()
        self._lines: list[str] = []
        self._quotes: list[str] = []
        self._printing_count = 0
        """The failed items that have standard output."""
        self.count = 0

    def has(self, position: int) -> bool:
        return position < len(self._has_failed) and bool(self._has_failed[position])

    def add(self, row: Row, stdout: Iterator[bytes] | None) -> None:
        """`stdout` is None if the user already gets it."""
        self._has_failed += bytes(max(0, row.position + 1 - len(self._has_failed)))
        self._has_failed[row.position] = 1
        self.count += 1
        item = escape_name(row.item)[:TEXT_CHARS_MAX]
        if len(self._lines) < LISTED_MAX:
            self._lines.append(f"failed: {item}: {row.error[:TEXT_CHARS_MAX]} (on {row.machine})")
        if stdout is not None and row.stdout_size:
            self._printing_count += 1
            if self._printing_count <= QUOTED_ITEMS_MAX:
                lines = next(stdout).decode(errors="replace").splitlines()[:QUOTED_LINES_MAX]
                self._quotes += f"{item} printed:", *(f"  {truncate_to_line(line, TEXT_CHARS_MAX)}" for line in lines)

    def print(self, run: "RunDocument", unfinished: int) -> None:
        if run["status"] == "success" and not self.count:
            return
        print_some(self._lines, self.count)
        print_some(self._quotes)
        if problem := _find_problem(run):
            print_message(f"error: {problem}")
        if self.count:
            is_tolerated = run["status"] == "success"
            print_message(f"{format_count(self.count, 'item')} failed{', which --max-failures allows' * is_tolerated}")
        if unfinished:
            print_message(f"{format_count(unfinished, 'item')} did not finish")
        if self._printing_count:
            print_message(f"for the output of failed items: {format_output(self._run)} --json")
        print_message(f"for the log: coterie logs {self._run[:RUN_CHARS_SHOWN]}")
        print_message(f"to retry: {format_resume(self._run)}")


def _find_problem(run: "RunDocument") -> str:
    """Return why the dispatcher has ended, unless that was because of the items' own failures."""
    dispatcher = run["jobs"][0]
    if "progress" in dispatcher["outputs"]:
        return dispatcher["outputs"].get("problem", "")
    return dispatcher["reason"] if dispatcher["status"] != "success" else ""
