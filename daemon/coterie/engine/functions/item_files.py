"""Finds the files that the items of a map have returned in their records.

A reference to such a file names an artifact that does not exist, and that only says which item has the file.
"""

import re
import shutil
import stat
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import IO, Final

from coterie.formats.file_archive import FileEntry
from coterie.lists.reading import Cursor, ListSource, OutputReader, read_page
from coterie.lists.records import Record, Row
from coterie.system.directories import fold_name, require_distinct_names

_ARTIFACT: Final = re.compile(r"(?P<job>.+)\.item-(?P<position>[0-9]{1,8})")


def parse_item_artifact(name: str) -> tuple[str, int] | None:
    """Return the dispatcher's job and the item's position, or None for the name of a real artifact."""
    match = _ARTIFACT.fullmatch(name)
    return None if match is None else (match["job"], int(match["position"]))


class ItemFiles:
    """Extracts below `directory`. The methods raise UserError, OSError, KeyError and the errors of a damaged zip."""

    def __init__(self, source: ListSource, directory: Path) -> None:
        self._source = source
        self._directory = directory
        self._names: dict[str, str] = {}
        """The first spelling of each name that has been written."""
        self._added: set[int] = set()
        self._unfetched: dict[int, Row] = {}
        """Of the added items whose files have not been fetched yet."""
        self._pages: dict[int, Cursor] = {}
        """Where the records of the other items are, as far as the list has been searched."""
        self._unsearched: Cursor = {}

    def add(self, record: Record) -> None:
        """Keep the files of a record that is at hand."""
        row = record.row
        if row.position in self._added or not row.may_have_files:
            return
        self._added.add(row.position)
        if row.has_archived_files:
            self._unfetched[row.position] = row._replace(files=())
        for entry, content in record.iter_inline_files():
            self._write(entry, content)

    def extract(self, position: int) -> None:
        if position not in self._added:
            for record in self._read_page_of(position):
                self.add(record)
        if position in self._unfetched:
            with closing(OutputReader(self._source)) as outputs:
                for entry, content in outputs.iter_files(Record(self._unfetched[position])):
                    self._write(entry, content)
            del self._unfetched[position]

    def _read_page_of(self, position: int) -> Iterator[Record]:
        while position not in self._pages:
            header, records = read_page(self._source, self._unsearched)
            self._pages.update((row.position, self._unsearched) for row, _ in records if not row.error)
            self._unsearched = header["cursor"]
            if header["is_last"]:
                break
        return (record for record in read_page(self._source, self._pages[position]).records if not record.row.error)

    def _write(self, entry: FileEntry, content: IO[bytes]) -> None:
        """Another machine has chosen the name. Nothing here creates links, so a plain one stays in the directory."""
        if entry.name.startswith("/") or ".." in entry.name.split("/"):
            raise KeyError(entry.name)
        path = self._directory / entry.name
        (path if entry.is_directory else path.parent).mkdir(parents=True, exist_ok=True)
        if not entry.is_directory:
            require_distinct_names(
                self._directory, (entry.name, self._names.setdefault(fold_name(entry.name), entry.name))
            )
            with path.open("wb") as file:
                shutil.copyfileobj(content, file)
            if entry.mode & stat.S_IXUSR:
                path.chmod(0o755)
