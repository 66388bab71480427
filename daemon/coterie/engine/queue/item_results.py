"""The result of a map's item. Its standard output is JSON: the document of its value, or else its `Failure`."""

import json
from collections.abc import Iterator
from contextlib import closing
from itertools import chain
from tempfile import TemporaryFile
from typing import Any, Final

from coterie.formats.lines import strip_control_characters
from coterie.lists.reading import ListReader, ListSource, OutputReader
from coterie.lists.records import Record, Row
from coterie_protocols.errors import UserError

UNFINISHED: Final = "it has not finished"


def iter_results(source: ListSource, total: int, notices: list[str]) -> Iterator[tuple[int, Record | None, bytes]]:
    """Yield each index, with the record that is committed, if any, and its JSON. Raise UserError or OSError."""
    index = 0
    with TemporaryFile() as spool, closing(OutputReader(source)) as outputs:
        pages = ListReader(source, spool, notices.append).iter_rest() if total else ()
        for record in chain.from_iterable(pages):
            yield from ((skipped, None, b"") for skipped in range(index, record.row.position))
            yield record.row.position, record, b"".join(outputs.iter_stdout(record))
            index = record.row.position + 1
    yield from ((skipped, None, b"") for skipped in range(index, total))


def parse_failure(data: bytes) -> dict[str, Any]:
    """Return an empty object for an item that has ended all processes of its pilot."""
    failure = json.loads(data or b"{}")
    return failure if isinstance(failure, dict) else {}


def describe_left_files(item: str, row: Row, run: str) -> UserError:
    return UserError(
        strip_control_characters(f"{item} stopped the map: {row.error}"),
        strip_control_characters(f"{row.left_advice}; to fetch what was kept, run: coterie output {run} --left DIR"),
    )
