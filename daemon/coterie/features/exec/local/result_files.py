"""The local files of the results in a record, and which items they belong to."""

import os
from collections.abc import Iterable
from pathlib import Path

from coterie.features.items.done_record import SLOT_BYTES, DoneRecord, Result


class ResultFiles:
    """A *name* is a path relative to the record's `directory`. Several items can own a file that they write alike."""

    def __init__(self, record: DoneRecord, directory: str) -> None:
        self._record = record
        self._directory = directory
        self._prefix = directory.rstrip("/") + "/"
        self._writers: dict[str, list[bytes]] | None = None
        """The slots that have ever had each name. Only a run that replaces or removes a file needs them."""

    def to_name(self, path: Path | str) -> str:
        """`path` must be absolute and normalized."""
        text = str(path)
        return text.removeprefix(self._prefix) if text.startswith(self._prefix) else os.path.relpath(text, self._prefix)

    def locate(self, name: str) -> Path:
        return Path(os.path.normpath(os.path.join(self._directory, name)))

    def to_item(self, name: str) -> str:
        """Return the path as a command in the current directory reports it."""
        path = self.locate(name)
        return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)

    def exists(self, name: str) -> bool:
        return os.path.exists(os.path.normpath(self._prefix + name) if name.startswith("..") else self._prefix + name)

    def list_owners(self, name: str) -> list[Result]:
        if self._writers is None:
            self._writers = {}
            for slot, result in self._record.results.items():
                self.note_written(slot, result.files)
        results = map(self._record.results.get, dict.fromkeys(self._writers.get(name, ())))
        return [result for result in results if result is not None and name in result.files]

    def note_written(self, key: bytes, names: Iterable[str]) -> None:
        if self._writers is not None:
            for name in names:
                self._writers.setdefault(name, []).append(key[:SLOT_BYTES])

    def list_abandoned(self, earlier: Result, kept: Iterable[str] = ()) -> list[Path]:
        """Return the files of a result that is being replaced, which neither its successor nor any other item has."""
        names = sorted(set(earlier.files).difference(kept))
        return [self.locate(name) for name in names if all(owner is earlier for owner in self.list_owners(name))]
