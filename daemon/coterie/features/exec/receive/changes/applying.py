"""Applies changes to the working tree, one after the other, and keeps what Git could not restore."""

import hashlib
import os
import stat
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from zipfile import ZipFile

from coterie.features.exec.changes.change import (
    Change,
    Entry,
    Version,
    find_file,
    has_content,
    name_new_member,
    read_version,
)
from coterie.features.exec.changes.target import ChangeTarget
from coterie.features.exec.local.file_digests import hash_content, hash_path
from coterie.features.exec.receive.changes.received import NoteEdits
from coterie.features.exec.receive.changes.transaction import Transaction
from coterie.features.exec.receive.originals import Originals
from coterie.features.items.done_record import Edit
from coterie.formats.file_archive import CHUNK_BYTES
from coterie.source.data_directories import DataDirectories
from coterie.system.directories import open_directory, require_distinct_names
from coterie.system.file_clock import read_file_clock_ns
from coterie_protocols.errors import UserError


class WorkingTree:
    """Use it inside `lock_project`. `storage` is the run's directory for copies and records."""

    def __init__(
        self, target: ChangeTarget, storage: Path, note_edits: NoteEdits | None = None, *, force: bool
    ) -> None:
        self._note_edits = note_edits
        self._root = Path(target.root)
        self._force = force
        self._data_dirs = DataDirectories(self._root)
        self._record = storage / "applied"
        self._applied = set(self._record.read_text().split() if self._record.exists() and not target.repeats else ())
        self.skipped_count = 0
        """Of the changes that earlier deliveries have applied."""
        self._storage = storage
        self._originals = Originals(storage)
        self._owners: dict[str, int] = {}
        """The first item that has changed each file."""

    def list_originals(self) -> list[Path]:
        """Also return those of earlier deliveries, which may have been killed before they could say so."""
        return sorted(self._storage.glob("originals-*"))

    def apply(self, archive: ZipFile, change: Change, owner: int) -> list[str]:
        """Return the files that have changed. Raise UserError, OSError or BadMessage if nothing was applied."""
        key = hashlib.sha256(ascii((self._root, change)).encode()).hexdigest()
        if key in self._applied:
            self.skipped_count += bool(change.entries)
            return []
        require_distinct_names(self._root, [*self._owners, *(entry.name for entry in change.entries)])
        local = [read_version(find_file(self._root, entry.name)) for entry in change.entries]
        updates = {
            number: self._prepare(entry, local[number], owner)
            for number, entry in enumerate(change.entries)
            if not _is_new(entry, local[number])
        }
        if updates and self._note_edits is not None:
            self._note_edits(
                owner, {entry.name: self._describe(archive, number, entry) for number, entry in updates.items()}
            )
        if updates:
            self._update(archive, updates)
        self._update_directories(change)
        self._update_times(change)
        for entry in change.entries:
            self._owners.setdefault(entry.name, owner)
        with self._record.open("a") as record:
            record.write(f"{key}\n")
        return [entry.name for entry in updates.values()]

    def _describe(self, archive: ZipFile, number: int, entry: Entry) -> Edit:
        old = hash_path(str(self._root / entry.name)) if entry.old else ""
        if entry.new is None:
            return Edit(old, "")
        with archive.open(name_new_member(number)) as content:
            return Edit(old, hash_content(iter(partial(content.read, CHUNK_BYTES), b"")))

    def _prepare(self, entry: Entry, local: Version | None, owner: int) -> Entry:
        """Return the entry that leads from the local file to the new one."""
        if self._data_dirs.contains(entry.name):
            raise UserError(f"{entry.name} is in a daemon's data directory")
        if entry.name in self._owners:
            raise UserError(f"items {self._owners[entry.name]} and {owner} change {entry.name} differently")
        if entry.is_ignored and entry.old is None and local is not None:
            if not self._force:
                hint = "to replace it, give `coterie output` --force; for the command to see it, use --include"
                raise UserError(f"{entry.name} exists here, and did not travel because Git ignores it", hint)
        elif not _is_old(entry, local):
            problem = "has changed here since the submission" if entry.old else "exists here with other content"
            raise UserError(f"{entry.name} {problem}")
        new = entry.new
        if new is not None and local is not None and not _changes_mode(entry):
            new = new._replace(mode=local.mode)
        return Entry(entry.name, local, new)

    def _update(self, archive: ZipFile, updates: dict[int, Entry]) -> None:
        with Transaction.begin(self._root) as transaction:
            for number, entry in updates.items():
                with archive.open(name_new_member(number)) if entry.new else nullcontext() as content:
                    transaction.add(entry, content)
            for entry in updates.values():
                if entry.old is not None:
                    self._originals.keep(self._root / entry.name, entry.name)
            transaction.commit()

    def _update_directories(self, change: Change) -> None:
        """A directory stays if it has files that the job has not seen, and a file in a new one's way stays too."""
        for name in sorted(change.removed_directories, reverse=True):
            *parents, base = name.split("/")
            with suppress(OSError), open_directory(self._root, parents) as parent:
                os.rmdir(base, dir_fd=parent)
        for name in change.made_directories:
            with suppress(OSError), open_directory(self._root, name.split("/"), creates=True):
                pass
        for name, mode in change.directory_modes.items():
            if self._data_dirs.contains(f"{name}/"):
                raise UserError(f"{name} is in a daemon's data directory")
            with suppress(FileNotFoundError), open_directory(self._root, name.split("/")) as directory:
                os.fchmod(directory, mode | stat.S_IRWXU | os.fstat(directory).st_mode & stat.S_ISGID)

    def _update_times(self, change: Change) -> None:
        """Each file gets a later time than those before it, because `make` compares them."""
        written = {entry.name for entry in change.entries}
        for order, (name, id_, ns) in enumerate(change.times, start=read_file_clock_ns()):
            path = find_file(self._root, name)
            if path is not None and (name in written or has_content(path, id_)):
                time_ns = order if ns is None else ns
                os.utime(path, ns=(time_ns, time_ns), follow_symlinks=False)


def _changes_mode(entry: Entry) -> bool:
    return entry.old is None or entry.new is None or entry.old.mode != entry.new.mode


def _is_same_content(first: Version | None, second: Version | None) -> bool:
    if first is None or second is None:
        return first is second
    return (first.id, first.is_link) == (second.id, second.is_link)


def _is_old(entry: Entry, local: Version | None) -> bool:
    """A local change of the mode matters only if the change has another one."""
    if not _is_same_content(entry.old, local):
        return False
    if entry.old is None or entry.new is None or local is None or not _changes_mode(entry):
        return True
    return local.git_mode in (entry.old.git_mode, entry.new.git_mode)


def _is_new(entry: Entry, local: Version | None) -> bool:
    if not _is_same_content(entry.new, local):
        return False
    if entry.new is None or local is None or not _changes_mode(entry):
        return True
    return local.mode == entry.new.mode if entry.old else local.git_mode == entry.new.git_mode
