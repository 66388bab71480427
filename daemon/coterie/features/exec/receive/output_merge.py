"""Brings what one command has changed in its output directories into the local ones, either all of it or none.

A path has three versions: that of the baseline, that of the result, and the local one. Only the paths that the command
has changed are touched, and only if each of them is still as the command found it. An interrupted delivery can be
repeated, because a path that already has its new version is no conflict.
"""

import hashlib
import os
from contextlib import ExitStack, closing, suppress
from functools import cache
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple
from zipfile import ZipFile

from coterie.cli.render.output import print_message
from coterie.features.exec.baseline import BASELINE_MEMBER, DIRECTORY, LINK_PREFIX, SPECIAL, Baseline, read_content
from coterie.features.exec.local.locks import lock_directory
from coterie.features.exec.local.records import Destination, read_record, write_record
from coterie.features.exec.options import name_output
from coterie.features.exec.receive.local_files import JOURNAL_SUFFIXES, DeliveryNotes, LocalFiles
from coterie.features.exec.receive.originals import Originals, locate_storage
from coterie.formats.file_archive import iter_entries
from coterie.source.relative_paths import is_in_git, is_within

BASELINE_BYTES_MAX: Final = 256 * 1024**2


class MergeOptions(NamedTuple):
    destination: Destination
    first_run: str
    force: bool
    may_be_retried: bool


class OutputMerge:
    """`archive` is a result with a baseline. The methods raise UserError or OSError, or as a damaged zip does."""

    def __init__(self, archive: ZipFile, options: MergeOptions, notes: DeliveryNotes) -> None:
        self._archive = archive
        self._options = options
        self._notes = notes
        destination = options.destination
        self._tops = {name_output(path): Path(destination.directory, path) for path in destination.outputs}
        with archive.open(BASELINE_MEMBER) as member:
            self._baseline = Baseline.decode(member.read(BASELINE_BYTES_MAX))
        self._new = {entry.name: (entry, info) for entry, info in iter_entries(archive)}
        self._digests: dict[str, str] = {}
        self._list_local = cache(_list_directory)
        self._record_key = f"outputs {options.first_run} {destination.directory}"
        self._delivered: dict[str, list[str]] = {}
        """What failed attempts of this run have put at each path. A retry did not start from that, and replaces it."""

    def deliver(self) -> set[str]:
        """Return the names that are dealt with, whether or not they were written."""
        with ExitStack() as locks:
            for top in sorted(self._tops.values()):
                locks.enter_context(lock_directory(top))
            self._delivered = read_record(self._record_key) or {}
            local = {name: self._read_local(name) for name in sorted(filter(self._is_own, self._select_touched()))}
            conflicts = [name for name, content in local.items() if self._is_conflict(name, content)]
            if conflicts and not self._options.force:
                for name in conflicts:
                    self._notes.conflicts.add(os.path.relpath(self._locate(name)))
            else:
                self._apply(local)
        return set(filter(self._is_own, self._new))

    def _is_own(self, name: str) -> bool:
        """`LocalFiles` gets the other names, and refuses those that are hostile."""
        if not {"", ".", ".."}.isdisjoint(name.split("/")) or "\0" in name or name in self._tops:
            return False
        if is_in_git(PurePosixPath(name)) or is_within(name, [self._baseline.named_state]):
            return False
        return is_within(name, self._tops)

    def _locate(self, name: str) -> Path:
        output = next(output for output in self._tops if is_within(name, [output]))
        return self._tops[output] / name.removeprefix(f"{output}/")

    def _read_local(self, name: str) -> str:
        path = self._locate(name)
        return read_content(path) if self._list_local(path.parent) else ""

    def _read_new(self, name: str) -> str:
        if name not in self._new:
            return ""
        entry, info = self._new[name]
        if entry.is_directory:
            return DIRECTORY
        if name not in self._digests:
            with self._archive.open(info) as content:
                self._digests[name] = hashlib.file_digest(content, "sha256").hexdigest()  # type: ignore[arg-type]
        return self._digests[name]

    def _select_touched(self) -> set[str]:
        stamps = self._baseline.stamps
        touched = {*self._delivered, *(stamps.keys() ^ self._new.keys())}
        for name in stamps.keys() & self._new.keys():
            entry, _ = self._new[name]
            if stamps[name] != (self._read_new(name), entry.mode, entry.mtime_ns):
                touched.add(name)
        touched |= self._select_missing(self._new.keys() - touched)
        touched |= self._select_databases(touched)
        directories = set(map(os.path.dirname, touched & self._new.keys()))
        return touched.union(directories, *(map(str, PurePosixPath(name).parents) for name in directories))

    def _select_missing(self, unchanged: set[str]) -> set[str]:
        """Complete any other copy of a directory. In the one that was sent, a missing file is the user's deletion."""
        record = read_record(f"run {self._options.first_run}")
        is_origin = record is not None and Destination(*record).directory == self._options.destination.directory
        sent = [name for name, top in self._tops.items() if is_origin and self._list_local(top)]
        wanted = (name for name in unchanged if not is_within(name, sent) and self._is_own(name))
        return {name for name in wanted if not self._read_local(name)}

    def _select_databases(self, touched: set[str]) -> set[str]:
        """A database and its journals change together, because a mixture of two versions would be damaged."""
        known = self._baseline.stamps.keys() | self._new.keys()
        databases = known & {name.removesuffix(suffix) for name in touched for suffix in JOURNAL_SUFFIXES}
        selected = set(databases)
        for name in filter(self._is_own, databases):
            path = self._locate(name)
            local = self._list_local(path.parent)
            for suffix in JOURNAL_SUFFIXES:
                if name + suffix in known or path.name + suffix in local:
                    selected.add(name + suffix)
        return selected

    def _is_conflict(self, name: str, content: str) -> bool:
        old = self._baseline.stamps.get(name)
        if not content or (old and content == old.content) or content in self._delivered.get(name, ()):
            return False
        if content == self._read_new(name):
            return False
        # A program that only reads a database leaves its shared memory and an empty log.
        is_journal = name.endswith(JOURNAL_SUFFIXES)
        return not is_journal or not (name.endswith("-shm") or self._locate(name).lstat().st_size == 0)

    def _apply(self, local: dict[str, str]) -> None:
        """`local` has the content of each touched path, parents first. Nothing is changed until all copies are made."""
        outdated = {name: content for name, content in local.items() if content and content != self._read_new(name)}
        originals = Originals(locate_storage(self._options.first_run))
        for name, content in outdated.items():
            # A file that only `force` replaces gets no copy, because its directory can have any size.
            if content not in (DIRECTORY, SPECIAL) and (name in self._baseline.stamps or name not in self._new):
                originals.keep(self._locate(name), name)
        if self._options.may_be_retried:
            for name, content in local.items():
                if content != self._read_new(name):
                    self._delivered.setdefault(name, []).append(self._read_new(name))
            write_record(self._record_key, self._delivered)
        for name, content in reversed(outdated.items()):
            self._clear(name, content)
        with closing(LocalFiles(self._options.destination, force=True, notes=self._notes)) as files:
            for entry, info in (self._new[name] for name in local if name in self._new):
                with self._archive.open(info) as member:
                    files.write(entry, member, 1)
        if originals.directory.exists():
            print_message(f"the deleted and replaced files that Git cannot restore are kept in {originals.directory}")

    def _clear(self, name: str, content: str) -> None:
        """Remove what the new version cannot replace atomically."""
        if content == DIRECTORY:
            with suppress(OSError):  # it stays if it has files that the command has not seen
                self._locate(name).rmdir()
        elif self._read_new(name) in ("", DIRECTORY) or content.startswith((LINK_PREFIX, SPECIAL)):
            try:
                self._locate(name).unlink()
            except OSError as error:
                self._notes.problems.add(f"cannot delete {name}: {error.strerror}")


def _list_directory(path: Path) -> set[str]:
    """What lies behind a link is not in the output directory, and is neither read nor deleted."""
    if os.path.realpath(path) != str(path) or not path.is_dir():
        return set()
    return set(os.listdir(path))
