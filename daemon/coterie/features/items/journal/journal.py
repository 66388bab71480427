"""A journal in memory: its manifest and its tail. It does no I/O.

Two journals that have the same writer for a record agree on all records up to it, because a dispatcher only appends to
the journal that it has restored. A reader therefore needs only a `Cursor` to notice that another journal has won.
"""

import hashlib
import json
from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, groupby
from typing import Final

from coterie.features.items.journal.manifest import (
    Archive,
    Blob,
    Manifest,
    Segment,
    Span,
    Writer,
    build_spans,
    encode_spans,
    iter_spans,
    merge_spans,
)
from coterie.formats.map_progress import FAILURES_MAX, TEXT_CHARS_MAX, FailedItem, NamedItem
from coterie.lists.opened import decode_names
from coterie.lists.records import Record, Row, list_blobs
from coterie.lists.tallies import count_by_machine, count_failure, extend_history, number_item, shorten_text
from coterie_protocols.names import Cid

NOTICES_MAX: Final = 100
ANY_WRITER: Final = "*"
"""In the cursor of a reader that wants one record, and checks it itself."""


@dataclass(frozen=True, slots=True)
class Cursor:
    """The number of records that a reader has, and the writer of the last."""

    count: int = 0
    writer: str = ""
    opened_count: int = 0
    opened_digest: str = ""
    """Of the opened files that it has. Journals with the same records can differ in those."""


@dataclass(frozen=True, slots=True)
class Excerpt:
    """What follows a cursor: the records of a `segment` after the first `skipped`, or else some of the tail."""

    cursor: Cursor
    """The position after it."""
    is_last: bool
    total: int
    done: int
    failed: int
    notices: tuple[str, ...]
    segment: Blob | None = None
    skipped: int = 0
    archives: tuple[str, ...] = ()
    """The key of each archive that the segment's rows may name. Any other has been lost, and repeated."""
    listed: int = 0
    skipped_items: int = 0
    opened: tuple[str, ...] | None = None
    """The opened files that follow those of the reader's cursor."""
    list_blob: str = ""
    """The archive with the plan and the recipe, unless the list is one of 0.7.0."""


@dataclass(slots=True)
class Journal:
    manifest: Manifest
    tail: list[Record] = field(default_factory=list[Record])

    def __len__(self) -> int:
        return sum(segment.count for segment in self.manifest.segments) + len(self.tail)

    @property
    def opened(self) -> frozenset[str] | None:
        """The files of the source tree that were opened for its records, or None if any of them can have been."""
        return None if self.manifest.opened is None else decode_names(self.manifest.opened)

    def copy(self) -> "Journal":
        """Return a journal that later changes of this one do not affect."""
        manifest = self.manifest
        lists = ("segments", "archives", "writers", "repeated", "failures", "notices", "errors", "machines", "history")
        return Journal(replace(manifest, **{name: getattr(manifest, name).copy() for name in lists}), self.tail.copy())

    def take_over(self, claim: str, run_attempt: int) -> None:
        """Continue as another dispatcher. In a rerun, the earlier failures no longer count."""
        manifest = self.manifest
        manifest.writers.append(Writer(claim, len(self)))
        if manifest.run_attempt != run_attempt:
            manifest.run_attempt = run_attempt
            manifest.repeated = []
            manifest.failures = []
            manifest.notices = []
            manifest.failed = 0
            manifest.has_left_files = False
            manifest.errors = {}
            manifest.machines = {}
            manifest.history = []
            manifest.pauses = {}
            manifest.done = manifest.kept = self.find_finished().count(1)

    def list_blobs(self) -> list[Cid]:
        parts = (part for archive in self.manifest.archives for part in archive.parts)
        return [blob.cid for blob in (*parts, *(segment.blob for segment in self.manifest.segments))]

    def drop(self, lost: Container[Cid]) -> None:
        """Forget the records whose blobs are lost. The others get new numbers, so all readers have to start over."""
        manifest = self.manifest
        archives = [archive for archive in manifest.archives if not any(part.cid in lost for part in archive.parts)]
        start = 0
        for segment in manifest.segments:
            end = start + segment.count
            if segment.blob.cid in lost:
                later = (archive for archive in archives if archive.record >= end)
                archives = [archive for archive in archives if archive.record < start] + [
                    replace(archive, record=archive.record - segment.count) for archive in later
                ]
            else:
                start = end
        manifest.archives = archives
        manifest.segments = [segment for segment in manifest.segments if segment.blob.cid not in lost]
        manifest.writers = []

    def find_finished(self) -> bytearray:
        """Return a byte for each item, which is 1 if the current attempt of the run has its result."""
        manifest = self.manifest
        is_finished = bytearray(manifest.total)
        spans = chain(
            (span for segment in manifest.segments for span in iter_spans(segment.succeeded)),
            _list_succeeded(self.tail),
            (archive.items for archive in manifest.archives if not archive.is_repeated),
            manifest.repeated,
        )
        for span in spans:
            positions = range(span.start, min(span.end, manifest.total))
            is_finished[positions.start : positions.stop] = b"\1" * len(positions)
        return is_finished

    def append(self, records: Sequence[Record]) -> None:
        manifest = self.manifest
        rows = [record.row for record in records]
        manifest.archives += _iter_archives(rows, len(self))
        repeated = build_spans(row.position for row in rows if row.is_repeated)
        manifest.repeated = list(merge_spans((*manifest.repeated, *repeated)))
        failed = [row for row in rows if row.error]
        described = failed[: FAILURES_MAX - len(manifest.failures)]
        manifest.failures += (_describe_failure(row, is_json=manifest.has_json_items) for row in described)
        self._tally(rows)
        manifest.failed += len(failed)
        manifest.has_left_files |= any(row.left_advice for row in failed)
        manifest.done += len(rows) - len(failed)
        added = sum(len(row.added) for row in rows)
        manifest.added += added
        manifest.total += added
        manifest.output_bytes += sum(map(_measure_output, rows))
        self.tail += records

    def _tally(self, rows: Sequence[Row]) -> None:
        manifest = self.manifest
        for record, row in enumerate(rows, len(self)):
            if row.error:
                number = number_item(row.position, row.shift, is_map=manifest.has_json_items)
                count_failure(manifest.errors, row, NamedItem(number, shorten_text(row.masked_item), record))
        count_by_machine(manifest.machines, rows)
        extend_history(manifest.history, rows, manifest.done + manifest.failed)

    def add_notice(self, text: str) -> bool:
        """Return whether it is new."""
        notices = self.manifest.notices
        is_new = text not in notices and len(notices) < NOTICES_MAX
        if is_new:
            notices.append(text)
        return is_new

    def seal(self, blob: Blob) -> None:
        """Replace the tail by the segment that has its records."""
        first = min((row.position for row, _ in self.tail if not row.archive_key), default=None)
        succeeded = encode_spans(_list_succeeded(self.tail))
        adds = any(row.added for row, _ in self.tail)
        self.manifest.segments.append(Segment(blob, len(self.tail), first, succeeded, adds))
        self.tail = []

    def read(self, cursor: Cursor) -> tuple[Excerpt, list[Record]]:
        """Return what follows a cursor, or the start of the journal if the cursor belongs to another one."""
        manifest = self.manifest
        size = len(self)
        is_valid = 0 < cursor.count <= size and cursor.writer in (manifest.find_writer(cursor.count - 1), ANY_WRITER)
        first = cursor.count if is_valid else 0
        start = 0
        for segment in manifest.segments:
            end = start + segment.count
            if first < end:
                archives = tuple(item.key for item in manifest.archives if start <= item.record < end)
                excerpt = self._describe(end, size, cursor)
                return replace(excerpt, segment=segment.blob, skipped=first - start, archives=archives), []
            start = end
        kept = {archive.key for archive in manifest.archives if archive.record >= start}
        return self._describe(size, size, cursor), select_intact(self.tail[first - start :], kept)

    def _describe(self, count: int, size: int, previous: Cursor) -> Excerpt:
        manifest = self.manifest
        opened = manifest.opened
        cursor = Cursor(count, manifest.find_writer(count - 1))
        if opened:
            cursor = replace(cursor, opened_count=len(opened), opened_digest=_hash_names(opened))
            if _hash_names(opened[: previous.opened_count]) == previous.opened_digest:
                opened = opened[previous.opened_count :]
        excerpt = Excerpt(
            cursor, count == size, manifest.total, manifest.done, manifest.failed, tuple(manifest.notices)
        )
        archive = manifest.items.cid if manifest.items else manifest.list_blob
        list_blob = archive if manifest.version > 1 else ""
        return replace(
            excerpt, listed=manifest.listed, skipped_items=manifest.skipped, opened=opened, list_blob=list_blob
        )


def _hash_names(names: Sequence[str]) -> str:
    return hashlib.sha256("\0".join(names).encode()).hexdigest()


def select_intact(records: Sequence[Record], archives: Container[str]) -> list[Record]:
    return [record for record in records if not record.row.archive_key or record.row.archive_key in archives]


def _list_succeeded(records: Sequence[Record]) -> tuple[Span, ...]:
    return tuple(build_spans(row.position for row, _ in records if not row.is_repeated and not row.archive_key))


def _iter_archives(rows: Sequence[Row], record: int) -> Iterator[Archive]:
    """The rows of a group are adjacent, and only the first has its files."""
    starts = [number for number, row in enumerate(rows) if row.has_archived_files]
    for start, end in zip(starts, [*starts[1:], len(rows)], strict=False):
        first = rows[start]
        sharing = list(next(groupby(rows[start:end], key=lambda row: row.archive_key))[1])
        positions = [row.position for row in sharing]
        parts = list_blobs(sharing) if first.result_id else first.parts  # a zip file can repeat a part
        items = Span(min(positions), max(positions) + 1)
        yield Archive(tuple(Blob(*part) for part in parts), items, first.is_repeated, record + start, first.result_id)


def _measure_output(row: Row) -> int:
    """An archive counts with its compressed size."""
    large_size = sum(file.entry.size for file in row.large_files)
    if row.stdout_parts and not row.error:
        large_size += row.stdout_size
    if not row.parts:
        return large_size + row.inline_size - (row.small_stdout_size if row.error else 0)
    return large_size + (sum(part.size for part in row.parts) if row.has_archived_files else 0)


def _describe_failure(row: Row, *, is_json: bool) -> FailedItem:
    error = row.error.encode(errors="replace").decode()
    item = row.masked_item.encode(errors="replace").decode() if is_json else json.dumps(row.masked_item)
    return FailedItem(row.position, item[:TEXT_CHARS_MAX], error[:TEXT_CHARS_MAX])
