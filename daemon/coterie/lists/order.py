"""Puts results in the order of the list, and lets each item pass once. It needs about 16 bytes for each item."""

import hashlib
from array import array
from collections.abc import Iterator
from itertools import chain
from typing import IO, Final

from coterie.lists.records import FRAME_HEADER, Record, iter_records_untrusted

MEMORY_BYTES_MAX: Final = 8 * 1024**2
"""Further results that have overtaken an earlier item wait in a file."""
_ROW_BYTES: Final = 512


class ResultOrder:
    """`spool` is an empty file. With `is_ordered`, a result waits until all earlier items have passed.

    That applies to the `listed` items. Added ones follow all of those, in the order of their arrival.
    """

    def __init__(self, listed: int, spool: IO[bytes], *, is_ordered: bool) -> None:
        self._spool = spool
        self._is_ordered = is_ordered
        self._digests = array("Q", bytes(8 * listed))
        """Of the result of each item that has passed, or 0."""
        self._spooled = array("Q", bytes(8 * listed))
        """For each result in the spool, 1 more than its offset."""
        self._held: dict[int, Record] = {}
        self._held_bytes = 0
        self._listed = listed
        self._next = 0
        self._held_added = array("L")
        self.passed_count = 0
        self.replaced: list[int] = []
        """The items that have passed with another result than the one that came later, as after a partition."""

    def grow(self, total: int) -> None:
        zeros = bytes(8 * max(0, total - len(self._digests)))
        self._digests.frombytes(zeros)
        self._spooled.frombytes(zeros)

    def has_passed(self, position: int) -> bool:
        return position < len(self._digests) and bool(self._digests[position])

    def add(self, record: Record) -> Iterator[Record]:
        """Yield the results that may now be delivered. Raise IndexError for an item that the list does not have."""
        position = record.row.position
        if self.has_passed(position):
            if self._digests[position] != _compute_digest(record) and position not in self.replaced[-1:]:
                self.replaced.append(position)
        elif not self._is_ordered or self._next == self._listed:
            yield self._pass(record)
        elif position == self._next:
            self._take(position)
            yield self._pass(record)
            while self._next < self._listed and (waiting := self._take(self._next)) is not None:
                yield self._pass(waiting)
            if self._next == self._listed:
                yield from self.release_all()
        else:
            self._hold(record)
            if position >= self._listed:
                self._held_added.append(position)

    def release_all(self) -> Iterator[Record]:
        """Yield the results that wait for an item which has none."""
        for position in chain(range(self._next, self._listed), self._held_added):
            if (waiting := self._take(position)) is not None:
                yield self._pass(waiting)

    def _pass(self, record: Record) -> Record:
        self._digests[record.row.position] = _compute_digest(record)
        if record.row.position < self._listed:
            self._next = record.row.position + 1
        self.passed_count += 1
        return record

    def _hold(self, record: Record) -> None:
        position = record.row.position
        self._take(position)
        if self._held_bytes < MEMORY_BYTES_MAX:
            self._held[position] = record
            self._held_bytes += _measure(record)
        else:
            self._spooled[position] = 1 + self._spool.seek(0, 2)
            self._spool.write(record.encode())

    def _take(self, position: int) -> Record | None:
        if (record := self._held.pop(position, None)) is not None:
            self._held_bytes -= _measure(record)
            return record
        if not self._spooled[position]:
            return None
        self._spool.seek(self._spooled[position] - 1)
        self._spooled[position] = 0
        header = self._spool.read(FRAME_HEADER.size)
        return next(iter_records_untrusted(header + self._spool.read(sum(FRAME_HEADER.unpack(header)))))


def _measure(record: Record) -> int:
    return _ROW_BYTES * (1 + len(record.row.files) + len(record.row.large_files)) + sum(
        map(len, (record.row.item, record.data, *record.row.added))
    )


def _compute_digest(record: Record) -> int:
    """Times and machines do not count, so that a deterministic command gives the same digest wherever it has run."""
    row = record.row
    entries = (*row.files, *(file.entry for file in row.large_files))
    shape = row.item, bool(row.error), row.blobs, [(entry.name, entry.size) for entry in entries]
    return int.from_bytes(hashlib.blake2b(ascii(shape).encode() + record.data, digest_size=8).digest()) or 1
