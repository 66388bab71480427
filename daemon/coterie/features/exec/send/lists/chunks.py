"""Divides the file of `--each-chunk` into ranges of whole lines or records, without holding it in memory."""

import codecs
import csv
import os
import re
import shutil
import stat
import sys
from bisect import bisect
from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from coterie.features.exec.options import ChunkSize
from coterie.features.exec.send.lists.tables import find_delimiter
from coterie.formats.file_archive import CHUNK_BYTES, read_range
from coterie.lists.plan import ITEMS_MAX
from coterie.system.input_files import STDIN
from coterie_protocols.errors import UserError

DEFAULT_SIZE: Final = ChunkSize(1024**2, is_lines=False)
"""As in GNU parallel."""
RECORD_BYTES_MAX: Final = 64 * 1024**2
_TABLE_SUFFIXES: Final = (".csv", ".tsv")


class Boundary(NamedTuple):
    """A place between two lines, with the number of lines before it."""

    offset: int
    lines: int


class Chunks:
    """Chunk N is between the `boundaries` N and N + 1 of the file at `path`. What precedes the first is the header.

    The constructor raises UserError or OSError.
    """

    def __init__(self, source: Path, size: ChunkSize | None, scratch: Path) -> None:
        self.source = source
        self.path = _make_seekable(source, scratch / "chunked")
        self._size = size or DEFAULT_SIZE
        self._kept: Mapping[int, int] = {}
        self._divide()

    def divide(self, kept: Mapping[int, int]) -> None:
        """Keep the chunks of an earlier division. `kept` has the last line of each, by its first."""
        if kept != self._kept:
            self._kept = kept
            self._divide()

    def _divide(self) -> None:
        source = self.source
        self.boundaries: list[Boundary] = []
        with self.path.open("rb") as file:
            self.status = os.fstat(file.fileno())
            if file.read(2) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
                raise UserError(f"{source} is in UTF-16, which cannot be divided at line ends", "save it as UTF-8")
            file.seek(0)
            is_table = source.suffix.lower() in _TABLE_SUFFIXES
            for boundary in self._divide_table(file) if is_table else self._divide_lines(file):
                self.boundaries.append(boundary)
                if len(self) > ITEMS_MAX:
                    raise UserError(f"{source} would have more than {ITEMS_MAX:,} parts", "raise --chunk-size")

    def __len__(self) -> int:
        return len(self.boundaries) - 1

    def __iter__(self) -> Iterator[str]:
        for start, end in zip(self.boundaries, self.boundaries[1:], strict=False):
            yield f"lines {start.lines + 1}-{end.lines}"

    def measure(self, position: int) -> int:
        """Return the size of a chunk, with the header."""
        return self.boundaries[0].offset + self.boundaries[position + 1].offset - self.boundaries[position].offset

    def list_ranges(self, position: int) -> list[range]:
        """Return where the header and the rest of a chunk are in the file."""
        rest = range(self.boundaries[position].offset, self.boundaries[position + 1].offset)
        return [range(self.boundaries[0].offset), rest]

    def iter_content(self, file: BinaryIO, position: int) -> Iterator[bytes]:
        return self.iter_start(file, position, self.measure(position))

    def iter_start(self, file: BinaryIO, position: int, size: int) -> Iterator[bytes]:
        """Yield at most the first `size` bytes of a chunk, which include the header."""
        header_size = self.boundaries[0].offset
        start = self.boundaries[position].offset
        yield from read_range(file, 0, header_size)
        yield from read_range(file, start, start + min(size, self.measure(position)) - header_size)

    def ends_inside_line(self) -> bool:
        with self.path.open("rb") as file:
            file.seek(self.boundaries[-1].offset - 1)
            return file.read(1) != b"\n"

    def _divide_lines(self, file: BinaryIO) -> Iterator[Boundary]:
        start = Boundary(0, 0)
        yield start
        firsts = sorted(self._kept)
        while start.offset < self.status.st_size:
            if start.lines + 1 in self._kept:
                lines = _skip_lines(file, self._kept[start.lines + 1] - start.lines)
            else:
                lines = (_skip_lines if self._size.is_lines else _skip_bytes)(file, self._size.number)
                following = bisect(firsts, start.lines)
                if following < len(firsts) and firsts[following] <= start.lines + lines:
                    file.seek(start.offset)
                    lines = _skip_lines(file, firsts[following] - 1 - start.lines)
            if file.tell() == start.offset:  # the file has shrunk, which its packer reports
                return
            start = Boundary(file.tell(), start.lines + lines)
            yield start

    def _divide_table(self, file: BinaryIO) -> Iterator[Boundary]:
        ends = self._iter_record_ends(file)
        start = end = next(ends, Boundary(0, 0))
        yield start
        records = 0
        for end in ends:
            records += 1
            is_full = (records if self._size.is_lines else end.offset - start.offset) >= self._size.number
            last_line = self._kept.get(start.lines + 1)
            if end.lines >= last_line if last_line else is_full or end.lines + 1 in self._kept:
                yield end
                start = end
                records = 0
        if records:
            yield end

    def _iter_record_ends(self, file: BinaryIO) -> Iterator[Boundary]:
        """The first is that of the header. Latin-1 reads the quotes and separators of every ASCII-based encoding."""
        offset = 0
        has_ended = False

        def read_lines() -> Iterator[str]:
            nonlocal offset, has_ended
            while line := file.readline(RECORD_BYTES_MAX):
                offset += len(line)
                if len(line) == RECORD_BYTES_MAX:
                    raise csv.Error("the line is too long")
                yield line.removeprefix(codecs.BOM_UTF8).decode("latin-1")
            has_ended = True

        header = file.readline(CHUNK_BYTES).decode("latin-1")
        if "\r" in header.rstrip() and '"' not in header.partition("\r")[0]:
            raise UserError(f"the lines of {self.source} end in CR only", "save it with LF or CRLF")
        delimiter = find_delimiter(header, self.source)
        file.seek(0)
        csv.field_size_limit(RECORD_BYTES_MAX)
        reader = csv.reader(read_lines(), delimiter=delimiter)
        end = Boundary(0, 0)
        try:
            for values in reader:
                if has_ended:
                    raise csv.Error("a quotation mark is not closed")
                is_before_header = not any(values) or values[0].lower().startswith("sep=")
                if end.offset or not is_before_header:
                    end = Boundary(offset, reader.line_num)
                    yield end
        except csv.Error as error:
            hint = "to divide it at every line end and without a header, use: --each-chunk - <FILE"
            raise UserError(f"line {end.lines + 1} of {self.source} is not valid CSV: {error}", hint) from None


def parse_lines(item: str) -> tuple[int, int]:
    """Return the first and the last line of a chunk, or zeros for any other item."""
    match = re.fullmatch(r"lines ([0-9]{1,18})-([0-9]{1,18})", item)
    return (int(match[1]), int(match[2])) if match and int(match[1]) <= int(match[2]) else (0, 0)


def _make_seekable(source: Path, spool: Path) -> Path:
    """The number and the size of the chunks must be known before the first is sent."""
    if source != STDIN and stat.S_ISREG(source.stat().st_mode):
        return source
    with nullcontext(sys.stdin.buffer) if source == STDIN else source.open("rb") as stream, spool.open("wb") as file:
        shutil.copyfileobj(stream, file, CHUNK_BYTES)
    return spool


def _skip_lines(file: BinaryIO, count: int) -> int:
    """Return how many there were. The last may lack its line end."""
    lines = 0
    piece = b"\n"
    while lines < count and (following := file.readline(CHUNK_BYTES)):
        piece = following
        lines += piece.endswith(b"\n")
    return lines + (not piece.endswith(b"\n"))


def _skip_bytes(file: BinaryIO, count: int) -> int:
    """Go to the first line end after at least `count` bytes, and return the number of lines."""
    start = file.tell()
    end = min(start + count, os.fstat(file.fileno()).st_size)
    lines = sum(block.count(b"\n") for block in read_range(file, start, end - 1))
    return lines + _skip_lines(file, 1)
