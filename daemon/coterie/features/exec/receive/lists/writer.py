"""Writes the result of one item: its files, and its standard output or its JSON record."""

import base64
import codecs
import json
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from itertools import chain
from typing import IO, Final, Protocol

from coterie.features.exec.receive.local_files import is_result
from coterie.formats.file_archive import FileEntry
from coterie.lists.reading import OutputReader
from coterie.lists.records import Record, Row

ITEM_SCHEMA: Final = "coterie.item/1"


class Sink(Protocol):
    def write(self, data: bytes, /) -> None: ...


def write_files(outputs: OutputReader, record: Record, write: Callable[[FileEntry, IO[bytes], int], str]) -> list[str]:
    """Return the names of those that are not directories. Raise UserError, OSError and the errors of a damaged zip."""
    written = ((entry, write(entry, content, record.row.number)) for entry, content in outputs.iter_files(record))
    return [name for entry, name in written if is_result(entry)]


class ResultPrinter:
    """The methods raise UserError, OSError and the errors of a damaged zip."""

    def __init__(self, outputs: OutputReader, sink: Sink, run: str, *, as_json: bool) -> None:
        self._outputs = outputs
        self._sink = sink
        self._run = run
        self._as_json = as_json

    def print(self, record: Record, names: Sequence[str]) -> None:
        """`names` are those of its files."""
        if self._as_json:
            self._print_json(record, names)
        elif not record.row.error:
            for chunk in self._outputs.iter_stdout(record):
                self._sink.write(chunk)

    def print_unfinished(self, number: int, item: str) -> None:
        unknown = dict.fromkeys(("machine", "started_at", "duration_s", "exit_code", "error"))
        fields = {"schema": ITEM_SCHEMA, "number": number, "item": item, "status": "unfinished", **unknown}
        fields |= {"tries": 0, "run": self._run, "files": [], "output": None}
        self._sink.write(json.dumps(fields).encode() + b"\n")

    def _print_json(self, record: Record, names: Sequence[str]) -> None:
        """The output is written in chunks, because it can have any size."""
        write = self._sink.write
        fields = {**_describe(record.row), "run": self._run, "files": names}
        write(json.dumps(fields).encode().removesuffix(b"}") + b', "output": "')
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        may_be_binary = False
        for chunk in chain(self._outputs.iter_stdout(record), [b""]):
            text = decoder.decode(chunk, final=not chunk)
            may_be_binary |= "\ufffd" in text
            write(json.dumps(text)[1:-1].encode())
        if may_be_binary:
            write(b'", "output_base64": "')
            for chunk in self._outputs.iter_stdout(record):
                write(base64.b64encode(chunk))
        write(b'"}\n')


def _describe(row: Row) -> dict[str, object]:
    started_at = datetime.fromtimestamp(row.started_ms / 1000, UTC).isoformat(timespec="milliseconds")
    return {
        "schema": ITEM_SCHEMA,
        "number": row.number,
        "item": row.item,
        "status": "failure" if row.error else "success",
        "machine": row.machine,
        "started_at": started_at.replace("+00:00", "Z"),
        "duration_s": row.duration_ms / 1000,
        "exit_code": row.exit_code,
        "error": row.error or None,
        "tries": row.tries,
    }
