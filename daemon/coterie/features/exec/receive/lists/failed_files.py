"""Keeps the files of failed items away from the results: in `DIR.failed`, beside each output directory."""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import IO, Final

from coterie.features.exec.local.records import Destination, read_record, write_record
from coterie.features.exec.options import FAILED_SUFFIX, name_output
from coterie.features.exec.receive.local_files import LocalFiles, Notes
from coterie.formats.file_archive import FileEntry

_IGNORE_FILE: Final = ".gitignore"
"""Keeps the directory out of Git, and out of the source trees of other commands."""


class FailedFiles:
    """An item's files stay until it has another result. The methods raise UserError or OSError. Call `close`."""

    def __init__(self, destination: Destination, results: LocalFiles) -> None:
        self._results = results
        self._top = destination.directory
        self._names = {name_output(path): name_output(path + FAILED_SUFFIX) for path in destination.outputs}
        outputs = [path + FAILED_SUFFIX for path in destination.outputs]
        self._directories = [Path(self._top, path) for path in outputs]
        self._new = [directory for directory in self._directories if not os.path.lexists(directory)]
        notes = replace(results.notes, replaced=Notes())
        self._files = LocalFiles(Destination(self._top, outputs), results.force, notes=notes)
        self._key = f"failed {self._directories!a}"
        self._has_changed = False
        self.example = ""
        """One of the files that this delivery has written."""

    @cached_property
    def _items(self) -> dict[str, list[str]]:
        """The names of each item's files."""
        return {} if self._new == self._directories and not self.example else read_record(self._key) or {}

    def write(self, entry: FileEntry, content: IO[bytes] | None, owner: int) -> str:
        """Return the name that the file has here."""
        for output, failed in self._names.items():
            if entry.name == output or entry.name.startswith(f"{output}/"):
                if entry.is_directory:
                    return entry.name
                name = self._files.write(replace(entry, name=failed + entry.name.removeprefix(output)), content, owner)
                self.example = self.example or name
                return name
        return self._results.write(entry, content, owner)  # its change, or what must be refused

    def note(self, item: str, names: Sequence[str]) -> None:
        """Say which files an item has here now, and remove its others."""
        if not names and item not in self._items:
            return
        for name in set(self._items.pop(item, ())).difference(names):
            if not self._files.has_written(Path(self._top, name)):
                self._files.remove(Path(self._top, name))
        if names:
            self._items[item] = list(names)
        self._has_changed = True

    def forget(self, finished: Iterable[str]) -> None:
        """Remove the files of items that are done again without running, as after their input was reverted."""
        for item in finished if self._items else ():
            self.note(item, ())

    def save(self) -> None:
        if not self._has_changed:
            return
        self._has_changed = False
        write_record(self._key, self._items)
        for directory in filter(Path.is_dir, self._directories):
            if os.listdir(directory) in ([], [_IGNORE_FILE]):
                (directory / _IGNORE_FILE).unlink(missing_ok=True)
                directory.rmdir()
                self._new.append(directory)
            elif directory in self._new:
                with suppress(FileExistsError), (directory / _IGNORE_FILE).open("x") as file:
                    file.write("*\n")

    def close(self) -> None:
        self._files.close()
        self.save()
