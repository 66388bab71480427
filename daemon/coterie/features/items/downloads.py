"""Gives the owner's browser the output of a list as one file, and the details of a failed item."""

from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from contextlib import aclosing, asynccontextmanager, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, Final, Literal, cast

import trio

from coterie.features.items.download_archive import iter_archive
from coterie.features.items.journal.journal import ANY_WRITER, Cursor
from coterie.features.items.reader import ResultReader
from coterie.lists import reading
from coterie.lists.records import Record
from coterie_protocols.errors import NotFound, TryLater
from coterie_protocols.names import Cid
from coterie_protocols.scheduling.runs.run import Run

CHUNK_BYTES: Final = 256 * 1024
SHOWN_OUTPUT_BYTES_MAX: Final = 16 * 1024


@dataclass(frozen=True, slots=True)
class FailedItemView:
    """The last try of an item, with the start of its standard output and the end of its standard error.

    The output of a map's item describes its exception as JSON.
    """

    item: str
    machine: str
    tries: int
    error: str
    stdout: str
    stdout_bytes: int
    stderr: str
    schema: Literal["coterie.failed-item/1"] = "coterie.failed-item/1"


@dataclass(frozen=True, slots=True)
class ListDownloads:
    """It is a `ListSource` for the threads that it starts. The methods raise UserError."""

    reader: ResultReader
    run: Run
    task: str
    scratch: Path

    def fetch_page(self, cursor: reading.Cursor, *, follows: bool) -> bytes:
        position = Cursor(**cast("dict[str, Any]", cursor))
        return trio.from_thread.run(partial(self.reader.read, self.run, self.task, position, follows=follows))

    def iter_blob(self, cid: str) -> Iterator[bytes]:
        trio.from_thread.run(self.reader.fetch, self.run, Cid(cid))
        path = trio.from_thread.run(self.reader.journals.run_blobs.blobs.materialize, Cid(cid))
        with path.open("rb") as file:
            yield from iter(partial(file.read, CHUNK_BYTES), b"")

    async def describe_failure(self, record: int) -> FailedItemView:
        return await trio.to_thread.run_sync(self._read_failure, record)

    def _read_failure(self, number: int) -> FailedItemView:
        page = reading.read_page(self, {"count": number, "writer": ANY_WRITER})
        record = next(page.records, None)
        if record is None or not record.row.error or page.header["cursor"]["count"] <= number:
            raise NotFound(f"result {number} of the list is not that of a failed item", "reload the page")
        with closing(reading.OutputReader(self, self.scratch)) as outputs:
            stdout = next(outputs.iter_stdout(record), b"")[:SHOWN_OUTPUT_BYTES_MAX]
        row = record.row
        item, error = (text.encode(errors="replace").decode() for text in (row.item, row.error))
        stdout_text = stdout.decode(errors="replace")
        return FailedItemView(item, row.machine, row.tries, error, stdout_text, row.stdout_size, row.stderr_tail)

    @asynccontextmanager
    async def open_output(self, *, with_files: bool) -> AsyncGenerator[AsyncIterator[bytes]]:
        """Yield the output of the items that have succeeded, in the order of the list, or a zip file that has it."""

        async def stream(chunks: Iterator[bytes]) -> AsyncGenerator[bytes]:
            while chunk := await trio.to_thread.run_sync(_gather, chunks):
                yield chunk

        with closing(self._iter_output(with_files)) as chunks:
            async with aclosing(stream(chunks)) as source:
                yield source

    def _iter_output(self, with_files: bool) -> Generator[bytes]:
        with closing(self._iter_records()) as records, closing(reading.OutputReader(self, self.scratch)) as outputs:
            if with_files:
                with TemporaryFile(dir=self.scratch) as stdout:
                    yield from iter_archive(records, outputs, stdout)
                return
            separator = b"" if self.run.kind == "list" else b"\n"
            for record in records:
                if not record.row.error:
                    yield from outputs.iter_stdout(record)
                    yield separator

    def _iter_records(self) -> Generator[Record]:
        """An error aborts the download, so a browser never takes a part for the whole."""
        with TemporaryFile(dir=self.scratch) as spool:
            results = reading.ListReader(self, spool, lambda _: None)
            for records in results.iter_rest():
                if not results.header["is_final"]:
                    raise TryLater("the list has not finished", "download its output when it has")
                yield from records
            passed = results.order.passed_count if results.order else 0
            if passed < results.header["done"] + results.header["failed"]:
                raise TryLater("some of the list's results are unavailable", "start the machines that have them")


def _gather(chunks: Iterator[bytes]) -> bytes:
    """Join small chunks, because each trip to a thread costs more than an item. Return nothing only at the end."""
    pending = bytearray()
    for chunk in chunks:
        pending += chunk
        if len(pending) >= CHUNK_BYTES:
            break
    return bytes(pending)
