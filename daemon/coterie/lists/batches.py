"""Reads the results of a list that releases before 0.8.0 have run in batches. See SPEC.md section 7.11."""

import json
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass
from typing import Any, Final, Literal

from coterie.lists.plan import name_list

DIVISION_MEMBER: Final = "division.json"
_JOURNAL_MEMBER: Final = "journal.jsonl"


@dataclass(frozen=True, slots=True)
class ItemRow:
    """The outcome of an item. A `tolerated` one has failed with `continue_on_error`, so its result is None."""

    index: int
    state: Literal["completed", "tolerated", "failed", "unfinished"]
    result: Any = None
    error: str = ""


@dataclass(frozen=True, slots=True)
class StoredBatch:
    """`number` starts at 1. Each of the `items` has one of the `rows`, and its files are in `files_artifact`."""

    number: int
    items: list[Any]
    rows: list[ItemRow]
    files_artifact: str


def name_items_member(number: int) -> str:
    return f"{number:03}.json"


def iter_batches(job: str, artifacts: Container[str], read: Callable[[str, str], bytes]) -> Iterator[StoredBatch]:
    """Yield the batches in the order of the input. `read` returns a member of one of the run's `artifacts`."""
    first = 0
    for number, size in enumerate(json.loads(read(name_list(job), DIVISION_MEMBER))["sizes"], 1):
        journal = f"{job}.batch-{number:03}"
        ended = _parse_journal(read(journal, _JOURNAL_MEMBER)) if journal in artifacts else {}
        error = f"batch {number:03} did not finish"
        rows = [ended.get(index) or ItemRow(index, "unfinished", error=error) for index in range(first, first + size)]
        items = json.loads(read(name_list(job), name_items_member(number)))
        yield StoredBatch(number, items, rows, f"{journal}.files")
        first += size


def _parse_journal(data: bytes) -> dict[int, ItemRow]:
    """A save can end within a line, which then does not count."""
    *lines, _ = data.split(b"\n")
    rows = (ItemRow(**json.loads(line)) for line in lines)
    return {row.index: row for row in rows}
