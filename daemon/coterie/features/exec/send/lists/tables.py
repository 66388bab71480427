"""Reads CSV and TSV as spreadsheets save them. A layout that has several readings is refused, with its line."""

import csv
import io
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from coterie_protocols.errors import UserError

DELIMITERS: Final = "\t;,"
"""The first wins a tie, because a comma is the most likely to be part of a name."""
_DELIMITER_LINE: Final = re.compile(r'"?sep=(.)"?[,;\t]*(?:\r\n?|\n)', re.IGNORECASE)
"""Excel takes this first line as a declaration."""
_QUOTED: Final = re.compile(r'"[^"]*"')
_ONLY_TABLE: Final = "keep only the header and the rows, and quote values that contain the separator"


class TableRow(NamedTuple):
    line: int
    values: list[str]


def find_delimiter(header: str, path: Path) -> str:
    unquoted = _QUOTED.sub("", header)
    if path.suffix.lower() == ".tsv" and not re.search("[;,]", unquoted):
        return "\t"
    return max(DELIMITERS, key=unquoted.count) if set(DELIMITERS) & set(unquoted) else ","


class Table:
    """The constructor and the iteration raise UserError."""

    def __init__(self, text: str, path: Path) -> None:
        self._path = path
        declaration = _DELIMITER_LINE.match(text)
        self._text = "\n" + text[declaration.end() :] if declaration else text  # lines keep their numbers
        lines = io.StringIO(_QUOTED.sub('""', self._text), newline="")
        header = next((line for line in lines if line.strip(DELIMITERS + " \r\n")), "")
        self._delimiter = declaration[1] if declaration else find_delimiter(header, path)
        self._is_spaced = self._delimiter != "\t" and f"{self._delimiter} " in header
        """Whether the table was typed with a space after each separator."""
        self._header = next(self._read(), TableRow(0, []))
        self._kept = self._select_columns()
        self.columns = [self._header.values[index].strip() or "1" for index in self._kept]
        self._check_header()

    def _read(self) -> Iterator[TableRow]:
        """Yield the records that are not blank."""
        lines = (line.lstrip("\ufeff") for line in io.StringIO(self._text, newline=""))
        reader = csv.reader(lines, delimiter=self._delimiter, skipinitialspace=self._is_spaced, strict=True)
        line = 1
        try:
            for values in reader:
                if any(map(str.strip, values)):
                    yield TableRow(line, values)
                line = reader.line_num + 1
        except csv.Error as error:
            hint = "close each quotation mark, and double those inside a quoted value"
            raise UserError(f"line {line} of {self._path} is not valid CSV: {error}", hint) from None

    def _select_columns(self) -> list[int]:
        """Drop the columns that are empty. Only the first may have values without a name, as pandas writes it."""
        names = self._header.values
        named = {index for index, name in enumerate(names) if name.strip()}
        used = set(named)
        for line, values in self._read():
            used.update(index for index, value in enumerate(values) if value.strip())
            if unnamed := used - named - {0}:
                raise UserError(
                    f"line {line} of {self._path} has a value in column {min(unnamed) + 1}, "
                    f"for which the header in line {self._header.line} has no name",
                    _ONLY_TABLE,
                )
        return sorted(used)

    def _check_header(self) -> None:
        place = f"line {self._header.line} of {self._path}"
        if repeated := [name for name, count in Counter(self.columns).items() if count > 1]:
            raise UserError(f"the header in {place} has several columns named {repeated[0]!r}", "rename one")
        if len(self.columns) != 1:
            return
        if self.columns[0].startswith(("```", "|")):
            raise UserError(f"{place} is Markdown, not a header", _ONLY_TABLE)
        for delimiter in DELIMITERS:
            counts = [row.values[self._kept[0]].count(delimiter) for row in self._read_body()]
            if len(counts) > 1 and len(set(counts)) == 1 and counts[0] and delimiter != self._delimiter:
                raise UserError(f"{place} has one column, but all others have more, so it is no header", _ONLY_TABLE)

    def _read_body(self) -> Iterator[TableRow]:
        for row in self._read():
            if row.line == self._header.line:
                continue
            if len(row.values) <= self._kept[-1]:
                raise UserError(
                    f"line {row.line} of {self._path} has fewer columns than the header in line {self._header.line}",
                    _ONLY_TABLE,
                )
            if row.values == self._header.values:
                raise UserError(f"line {row.line} of {self._path} repeats the header", _ONLY_TABLE)
            yield row

    def __iter__(self) -> Iterator[TableRow]:
        for line, values in self._read_body():
            yield TableRow(line, [values[index] for index in self._kept])
