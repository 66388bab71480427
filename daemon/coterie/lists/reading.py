"""Reads the committed results of a list, for commands, for the Python client and for the jobs that follow a map."""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Final, NamedTuple, Protocol
from zipfile import ZipFile

from coterie.formats.file_archive import FileEntry, iter_entries
from coterie.formats.parts import Part
from coterie.lists.large_content import LargeContent
from coterie.lists.opened import decode_names
from coterie.lists.order import ResultOrder
from coterie.lists.plan import VERSION
from coterie.lists.records import Record, decode_record_untrusted, iter_frames_untrusted
from coterie_protocols.errors import UserError
from coterie_protocols.results import HOLD_S_MAX

_CHUNK_BYTES: Final = 3 * 256 * 1024
"""A multiple of 3, so that the chunks can be encoded in base64 one by one."""
HELD_NOTICE: Final = (
    f"holding back the results for up to {HOLD_S_MAX:g} s: this machine has lost contact with the majority of the "
    "voters, which may accept other results"
)

Cursor = Mapping[str, object]


class ListSource(Protocol):
    """The daemon's answers about one list. The methods raise UserError."""

    def fetch_page(self, cursor: Cursor, *, follows: bool) -> bytes: ...

    def iter_blob(self, cid: str) -> Iterable[bytes]: ...


class Page(NamedTuple):
    header: dict[str, Any]
    records: Iterator[Record]
    """Without those that the run's current attempt repeats."""


def read_page(source: ListSource, cursor: Cursor, *, follows: bool = False) -> Page:
    frames = iter_frames_untrusted(source.fetch_page(cursor, follows=follows))
    header: dict[str, Any] = next(frames)[0]
    if header["version"] > VERSION:
        raise UserError("the daemon has a newer release than this command", "use the daemon's own `coterie`")

    def is_current(record: Record) -> bool:
        return not record.row.is_repeated or record.row.run_attempt >= header["run_attempt"]

    return Page(header, filter(is_current, (decode_record_untrusted(*frame) for frame in frames)))


class ListReader:
    """Yields each item's result once. Results that overtake earlier ones wait in `spool`, an empty file."""

    def __init__(
        self, source: ListSource, spool: IO[bytes], on_notice: Callable[[str], None], *, is_ordered: bool = True
    ) -> None:
        self._source = source
        self._spool = spool
        self._on_notice = on_notice
        self._is_ordered = is_ordered
        self._cursor: Cursor = {}
        self._notices: set[str] = set()
        self.order: ResultOrder | None = None
        """None until a dispatcher has committed something."""
        self.header: dict[str, Any] = {"total": 0, "done": 0, "failed": 0, "is_last": False, "is_final": False}
        """Of the last page that was not empty."""
        self.total = 0
        self.is_held = False
        """Whether the last page was empty because this machine has lost the quorum."""
        self.opened: frozenset[str] | None = frozenset()
        """The files of the source tree that were opened for the results so far, or None if any of them can have been.

        It only grows or becomes None, and it is the same object while it has not changed.
        """

    @property
    def has_ended(self) -> bool:
        """Whether the dispatcher has ended, and all its pages have been read."""
        return bool(self.header["is_final"] and self.header["is_last"])

    def read(self, *, follows: bool) -> Iterator[Record]:
        """Fetch a page, and return the results that it releases. Unless all are taken, it is read again."""
        header, records = read_page(self._source, self._cursor, follows=follows)
        self.is_held = header.get("is_held", False)
        if header["is_empty"]:
            return iter(())
        self.header = header
        self._add_opened(header.get("opened"))
        if self.order is None and (header["total"] or header["skipped_items"]):
            self.order = ResultOrder(header["listed"], self._spool, is_ordered=self._is_ordered)
        if self.order is not None and header["total"]:
            self.total = header["total"]
            self.order.grow(self.total)
        for notice in header["notices"]:
            if notice not in self._notices:
                self._notices.add(notice)
                self._on_notice(notice)
        return self._release(records, header["cursor"])

    def _add_opened(self, names: list[str] | None) -> None:
        if names is None or self.opened is None:
            self.opened = None
        elif new := decode_names(names) - self.opened:
            self.opened |= new

    def _release(self, records: Iterable[Record], cursor: Cursor) -> Iterator[Record]:
        for record in records:
            if self.order is None or record.row.position >= self.total:
                raise ValueError("it has a result for an item that the list lacks")
            yield from self.order.add(record)
        self._cursor = cursor

    def iter_rest(self) -> Iterator[Iterator[Record]]:
        """Yield, page by page, all that is committed now, and then the results that follow an item which has none."""
        yield self.read(follows=False)
        while not self.header["is_last"]:
            yield self.read(follows=False)
        if self.order is not None:
            yield self.order.release_all()

    def require_unchanged(self, hint: str) -> None:
        """Raise UserError if the accepted results differ from those that were yielded."""
        if self.order is not None and self.order.replaced:
            raise UserError(
                f"the accepted results of {len(self.order.replaced):,} items differ from those that were delivered, "
                "because machines were lost or cut off from each other",
                hint,
            )


class OutputReader:
    """Reads the output of records. The methods raise UserError, OSError and the errors of a damaged zip."""

    def __init__(self, source: ListSource, scratch: Path | None = None) -> None:
        self._source = source
        self._scratch = scratch
        self._open = ExitStack()
        self._archive: ZipFile | None = None
        self._file: IO[bytes] | None = None
        """The content of `_parts`."""
        self._parts: tuple[Part, ...] = ()
        self._members: dict[str, IO[bytes]] = {}
        """They stay open for the other items of a group, because a compressed member is slow to seek in."""

    def close(self) -> None:
        self._open.close()
        self._members.clear()
        self._archive = None
        self._file = None

    def iter_files(self, record: Record) -> Iterator[tuple[FileEntry, IO[bytes]]]:
        """Yield all files and directories, each directory before its content. Read each before taking the next.

        A large file is fetched only if it is read.
        """
        row = record.row
        yield from record.iter_inline_files()
        if row.has_archived_files and row.parts:
            archive = self._open_archive(row.parts)
            for entry, info in iter_entries(archive):
                with archive.open(info) as content:
                    yield entry, content
        for entry, parts in row.large_files:
            with LargeContent(parts, self._iter_parts(parts)) as content:
                yield entry, content

    def iter_stdout(self, record: Record) -> Iterator[bytes]:
        """Yield nothing until all of it is here, because a printed part of an item cannot be taken back."""
        row, data = record
        if row.stdout_parts:
            yield from _read_range(self._download(row.stdout_parts), 0, row.stdout_size)
        elif not row.parts:
            yield data[: row.stdout_size]
        elif row.stdout_copy:
            yield row.stdout_copy.encode(errors="replace")
        elif row.stdout_size:
            archive = self._open_archive(row.parts)
            if row.stdout_member not in self._members:
                self._members[row.stdout_member] = self._open.enter_context(archive.open(row.stdout_member))
            yield from _read_range(self._members[row.stdout_member], row.stdout_offset, row.stdout_size)

    def _open_archive(self, parts: tuple[Part, ...]) -> ZipFile:
        file = self._download(parts)
        if self._archive is None:
            self._archive = self._open.enter_context(ZipFile(file))
        return self._archive

    def _download(self, parts: tuple[Part, ...]) -> IO[bytes]:
        """The file stays open until another one is needed."""
        if self._file is None or parts != self._parts:
            self.close()
            file = self._open.enter_context(TemporaryFile(dir=self._scratch))  # noqa: SIM115
            file.writelines(self._iter_parts(parts))
            self._file = file
            self._parts = parts
        return self._file

    def _iter_parts(self, parts: Iterable[Part]) -> Generator[bytes]:
        for part in parts:
            size = 0
            for chunk in self._source.iter_blob(part.blob):
                size += len(chunk)
                yield chunk
            if size != part.size:
                raise EOFError("an item's output does not have the size that its row states")


def _read_range(member: IO[bytes], offset: int, size: int) -> Iterator[bytes]:
    member.seek(offset)
    while size:
        chunk = member.read(min(size, _CHUNK_BYTES))
        if not chunk:
            raise EOFError("an item's output is missing")
        size -= len(chunk)
        yield chunk
