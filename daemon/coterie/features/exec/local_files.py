"""Writes the files of a run below the directories that the user has named. Any name in an archive can be hostile."""

import hashlib
import os
import shutil
import stat
from contextlib import suppress
from functools import cached_property
from pathlib import Path, PurePosixPath
from typing import IO, Final, NamedTuple
from zipfile import ZipFile, ZipInfo

from coterie.actions.sandbox.untrusted_files import open_directory
from coterie.actions.source.git.committed_files import CommittedFiles
from coterie.features.exec.invocation import FILES_DIR
from coterie.features.exec.options import is_in_git, is_within
from coterie.features.exec.records import Destination, read_record, write_record

JOURNAL_SUFFIXES: Final = ("-wal", "-shm", "-journal", ".wal")
"""SQLite and DuckDB apply such a file to whichever database has the rest of its name."""


class _Delivered(NamedTuple):
    digest: str
    batch: str


def read_deliveries(top: Path) -> dict[str, str]:
    """Return the digest of each file at its last delivery to a command that was given in `top`."""
    return dict(read_record(f"files {top}") or {})


class LocalFiles:
    """Nothing is deleted. A file is replaced only if it is unchanged since a delivery or a commit, or by `force`."""

    def __init__(self, destination: Destination, force: bool) -> None:
        self._top = Path(destination.directory)
        self._outputs = destination.outputs
        self._force = force
        self._committed = CommittedFiles()
        self._delivered: dict[str, _Delivered] = {}
        self.problems: list[str] = []
        self.changed: list[str] = []
        """The files that need `force`."""
        self.replaced: list[str] = []
        self.unnamed: list[str] = []
        """The files outside the named directories."""
        self.stale_journals: list[str] = []
        """The new names of the journals whose databases were replaced."""

    @cached_property
    def _earlier(self) -> dict[str, str]:
        return read_deliveries(self._top)

    def close(self) -> None:
        for name in self.replaced:
            for journal in (name + suffix for suffix in JOURNAL_SUFFIXES):
                if journal not in self._delivered and os.path.isfile(self._top / journal):
                    self._set_aside(PurePosixPath(journal))
        if self._delivered:
            present = {name: digest for name, digest in self._earlier.items() if os.path.lexists(self._top / name)}
            write_record(f"files {self._top}", present)

    def _set_aside(self, journal: PurePosixPath) -> None:
        """The journal of the previous database would silently roll the new one back."""
        stale = journal.with_name(f"{journal.name}.stale-{os.urandom(4).hex()}")
        with open_directory(self._top, journal.parts[:-1]) as parent:
            os.rename(journal.name, stale.name, src_dir_fd=parent, dst_dir_fd=parent)
        self.stale_journals.append(str(stale))

    def extract(self, archive: ZipFile, batch: str) -> None:
        for entry in archive.infolist():
            top, _, text = entry.filename.partition("/")
            if top != FILES_DIR:
                continue
            path = PurePosixPath(text)
            if ".." in path.parts or is_in_git(path):
                self.problems.append(f"{path} was not written, because it leads into .git or out of its directory")
            elif is_within(str(path), self._outputs):
                self._extract_entry(archive, entry, path, batch)
            elif not entry.is_dir():
                self.unnamed.append(str(path))

    def _extract_entry(self, archive: ZipFile, entry: ZipInfo, path: PurePosixPath, batch: str) -> None:
        try:
            with open_directory(self._top, path.parts if entry.is_dir() else path.parts[:-1], creates=True) as parent:
                if not entry.is_dir():
                    with archive.open(entry) as content:
                        mode = 0o777 if entry.external_attr >> 16 & stat.S_IXUSR else 0o666
                        self._write(content, mode, parent, path, batch)
        except NotADirectoryError:
            self.problems.append(f"{path} was not written, because a link or a file is in its way")
        except OSError as error:
            self.problems.append(f"cannot write {path}: {error.strerror}")

    def _write(self, content: IO[bytes], mode: int, parent: int, path: PurePosixPath, batch: str) -> None:
        draft = f".coterie-{os.urandom(8).hex()}"
        try:
            with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode, dir_fd=parent), "wb") as file:
                shutil.copyfileobj(content, file)
            digest = _hash_file(parent, draft)
            path = self._avoid_other_batches(path, _Delivered(digest, batch))
            existing = _hash_file(parent, path.name)
            if existing != digest:
                if existing and not self._may_replace(str(path), existing):
                    self.changed.append(str(path))
                    return
                os.replace(draft, path.name, src_dir_fd=parent, dst_dir_fd=parent)
                if existing:
                    self.replaced.append(str(path))
            self._earlier[str(path)] = digest
        finally:
            with suppress(FileNotFoundError):  # it has been renamed
                os.unlink(draft, dir_fd=parent)

    def _avoid_other_batches(self, path: PurePosixPath, own: _Delivered) -> PurePosixPath:
        while (other := self._delivered.setdefault(str(path), own)).digest != own.digest:
            renamed = path.with_name(f"{path.name}.batch-{own.batch}")
            self.problems.append(f"batches {other.batch} and {own.batch} both wrote {path}; the second is {renamed}")
            path = renamed
        return path

    def _may_replace(self, name: str, digest: str) -> bool:
        return self._force or self._earlier.get(name) == digest or self._committed.contains(self._top / name)


def _hash_file(parent: int, name: str) -> str:
    """Return "" if there is no such file. Raise OSError if it is not a regular one."""
    try:
        mode = os.lstat(name, dir_fd=parent).st_mode
    except FileNotFoundError:
        return ""
    if not stat.S_ISREG(mode):
        raise FileExistsError(0, "a link or a directory has its name")
    with open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=parent), "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
