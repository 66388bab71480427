"""Writes the result of one item: its files first, and then its standard output or its JSON record."""

import base64
import codecs
import json
from datetime import UTC, datetime
from itertools import chain
from typing import Final

from coterie.features.exec.local.standard_output import StandardOutput
from coterie.features.exec.receive.local_files import LocalFiles, is_result
from coterie.lists.reading import OutputReader
from coterie.lists.records import Record, Row

ITEM_SCHEMA: Final = "coterie.item/1"


class ResultWriter:
    """The methods raise UserError, OSError and the errors of a damaged zip."""

    def __init__(
        self, outputs: OutputReader, files: LocalFiles, stdout: StandardOutput, run: str, *, as_json: bool
    ) -> None:
        self._run = run
        self._outputs = outputs
        self._files = files
        self._stdout = stdout
        self._as_json = as_json

    def write(self, record: Record, *, prints: bool = True) -> list[str]:
        """Return the names of its files."""
        names = self._write_files(record)
        if not prints:
            return names
        if self._as_json:
            self._write_json(record, names)
        elif not record.row.error:
            for chunk in self._outputs.iter_stdout(record):
                self._stdout.write(chunk)
        return names

    def write_unfinished(self, number: int, item: str) -> None:
        unknown = dict.fromkeys(("machine", "started_at", "duration_s", "exit_code", "error"))
        fields = {"schema": ITEM_SCHEMA, "number": number, "item": item, "status": "unfinished", **unknown}
        self._stdout.write(
            json.dumps({**fields, "tries": 0, "run": self._run, "files": [], "output": None}).encode() + b"\n"
        )

    def _write_files(self, record: Record) -> list[str]:
        """Return the names of those that are not directories."""
        row = record.row
        if row.has_archived_files:
            return self._files.extract(self._outputs.open_archive(row.parts), row.number)
        names: list[str] = []
        for entry, content in record.iter_files():
            name = self._files.write(entry, content, row.number)
            if is_result(entry):
                names.append(name)
        return names

    def _write_json(self, record: Record, names: list[str]) -> None:
        """The output is written in chunks, because it can have any size."""
        write = self._stdout.write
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
