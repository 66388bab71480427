"""Writes the result of one item: its files first, and then its standard output or its JSON record."""

import base64
import codecs
import io
import json
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from itertools import chain
from pathlib import Path
from typing import IO, Final
from zipfile import ZipFile

from coterie.client.calls.client import Client
from coterie.client.calls.connection import quote_segment
from coterie.features.exec.invocation import CHANGE_FILE
from coterie.features.exec.local_files import LocalFiles
from coterie.features.exec.standard_output import StandardOutput
from coterie.features.items.records import Part, Record, Row

FETCH_S_MAX: Final = 7200.0
"""The daemon may have to fetch a large blob before it sends anything."""
ITEM_SCHEMA: Final = "coterie.item/1"
_CHUNK_BYTES: Final = 3 * 256 * 1024
"""A multiple of 3, so that the chunks can be encoded in base64 one by one."""


class ResultWriter:
    """`route` begins the list's routes. The methods raise UserError, OSError and the errors of a damaged zip."""

    def __init__(
        self, client: Client, route: str, files: LocalFiles, stdout: StandardOutput, scratch: Path, *, as_json: bool
    ) -> None:
        self._client = client
        self._route = route
        self._files = files
        self._stdout = stdout
        self._path = scratch / "result.zip"
        self._as_json = as_json
        self._open = ExitStack()
        self._archive: ZipFile | None = None
        self._parts: tuple[Part, ...] = ()
        self._members: dict[str, IO[bytes]] = {}
        """They stay open for the other items of a group, because a compressed member is slow to seek in."""

    def close(self) -> None:
        self._open.close()
        self._members.clear()
        self._archive = None

    def write(self, record: Record) -> list[str]:
        """Return the names of its files."""
        names = self._write_files(record)
        if self._as_json:
            self._write_json(record, names)
        elif not record.row.error:
            for chunk in self.iter_stdout(record):
                self._stdout.write(chunk)
        return names

    def write_unfinished(self, number: int, item: str) -> None:
        unknown = dict.fromkeys(("machine", "started_at", "duration_s", "exit_code", "error"))
        fields = {"schema": ITEM_SCHEMA, "number": number, "item": item, "status": "unfinished", **unknown}
        self._stdout.write(json.dumps({**fields, "tries": 0, "files": [], "output": None}).encode() + b"\n")

    def _write_files(self, record: Record) -> list[str]:
        """Return the names of those that are not directories."""
        row, data = record
        if row.has_archived_files:
            return self._files.extract(self._open_archive(row.parts), row.number)
        names: list[str] = []
        start = row.stdout_size
        for entry in row.files:
            name = self._files.write(entry, io.BytesIO(data[start : start + entry.size]), row.number)
            start += entry.size
            if not entry.is_directory and name != CHANGE_FILE:
                names.append(name)
        return names

    def iter_stdout(self, record: Record) -> Iterator[bytes]:
        row, data = record
        if not row.parts:
            yield data[: row.stdout_size]
        elif row.stdout_size:
            archive = self._open_archive(row.parts)
            if row.stdout_member not in self._members:
                self._members[row.stdout_member] = self._open.enter_context(archive.open(row.stdout_member))
            yield from _read_range(self._members[row.stdout_member], row.stdout_offset, row.stdout_size)

    def _open_archive(self, parts: tuple[Part, ...]) -> ZipFile:
        if self._archive is None or parts != self._parts:
            self.close()
            with self._path.open("wb") as file:
                for part in parts:
                    path = f"{self._route}/blobs/{quote_segment(part.blob)}"
                    file.writelines(self._client.get_stream(path, FETCH_S_MAX, {}))
            self._archive = self._open.enter_context(ZipFile(self._path))
            self._parts = parts
        return self._archive

    def _write_json(self, record: Record, names: list[str]) -> None:
        """The output is written in chunks, because it can have any size."""
        write = self._stdout.write
        write(json.dumps({**_describe(record.row), "files": names}).encode().removesuffix(b"}") + b', "output": "')
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        may_be_binary = False
        for chunk in chain(self.iter_stdout(record), [b""]):
            text = decoder.decode(chunk, final=not chunk)
            may_be_binary |= "\ufffd" in text
            write(json.dumps(text)[1:-1].encode())
        if may_be_binary:
            write(b'", "output_base64": "')
            for chunk in self.iter_stdout(record):
                write(base64.b64encode(chunk))
        write(b'"}\n')


def _read_range(member: IO[bytes], offset: int, size: int) -> Iterator[bytes]:
    member.seek(offset)
    while size:
        chunk = member.read(min(size, _CHUNK_BYTES))
        if not chunk:
            raise EOFError("an item's output is missing")
        size -= len(chunk)
        yield chunk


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
