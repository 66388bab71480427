"""Writes the files of a run below the directories that the user has named. Any name in an archive can be hostile."""

import hashlib
import os
import stat
from collections.abc import Callable, Container, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath
from typing import IO, Final
from zipfile import ZipFile

from coterie.features.exec.invocation import CHANGE_FILE
from coterie.features.exec.local.delivery_log import Claim, Delivered, DeliveryLog, explain_log_errors
from coterie.features.exec.local.records import Destination
from coterie.features.exec.options import name_output
from coterie.features.exec.receive.changes.received import ReceivedChanges
from coterie.formats.file_archive import CHUNK_BYTES, LEFT_PREFIX, FileEntry, escape_name, iter_entries
from coterie.formats.parts import Part
from coterie.lists.large_content import LargeContent
from coterie.source.file_cids import FileCids, prune_file_cids
from coterie.source.git.committed_files import CommittedFiles
from coterie.source.relative_paths import is_in_git, is_within
from coterie.system.directories import ignores_case, open_directory

WRITE_AHEAD_SUFFIXES: Final = ("-wal", ".wal")
JOURNAL_SUFFIXES: Final = (*WRITE_AHEAD_SUFFIXES, "-shm", "-journal")
"""SQLite and DuckDB apply such a file to whichever database has the rest of its name."""
NOTES_KEPT_MAX: Final = 200
_DIRECTORY: Final = "directory"
"""Takes the place of a digest."""
_HOLE: Final = bytes(CHUNK_BYTES)


class Notes(list[str]):
    """The first texts that were added, and the number of all."""

    total = 0

    def add(self, text: str) -> None:
        self.total += 1
        if len(self) < NOTES_KEPT_MAX:
            self.append(escape_name(text))


@dataclass(frozen=True, slots=True)
class DeliveryNotes:
    problems: Notes = field(default_factory=Notes)
    changed: Notes = field(default_factory=Notes)
    """The files that need `force`."""
    conflicts: Notes = field(default_factory=Notes)
    """The files that need `force`, and until then hold back all that one command has changed."""
    replaced: Notes = field(default_factory=Notes)
    edited: Notes = field(default_factory=Notes)
    """The files that their items no longer write, but that stay because the user has changed them."""
    unnamed: Notes = field(default_factory=Notes)
    """The files outside the named directories."""
    stale_journals: Notes = field(default_factory=Notes)
    """The new names of the journals whose databases were replaced."""
    without_metadata: Notes = field(default_factory=Notes)
    """What was written, but could not be given its time or its mode."""

    @property
    def failure_count(self) -> int:
        return self.problems.total + self.changed.total + self.unnamed.total


def is_result(entry: FileEntry) -> bool:
    """Return whether it is a file of an output directory."""
    return not entry.is_directory and entry.name != CHANGE_FILE and not entry.name.startswith(LEFT_PREFIX)


class LocalFiles:
    """A file is replaced or removed only if it is unchanged since a delivery or a commit, or by `force`.

    A problem with one file is noted, and does not stop the others. The methods raise UserError if the record of
    deliveries fails. Call `close` also after an error.
    """

    def __init__(
        self,
        destination: Destination | None,
        force: bool,
        changes: ReceivedChanges | None = None,
        notes: DeliveryNotes | None = None,
        explain_keeping: Callable[[Path, bool], str] = lambda *_: "",
    ) -> None:
        """Without a `destination`, nothing is written.

        `explain_keeping` is called before a path gets new content. It can forbid that with a reason, unless its second
        argument says that this is forced, or replaces nothing.
        """
        self._explain_keeping = explain_keeping
        self._is_discarding = destination is None
        self._changes = changes
        destination = destination or Destination(".", ())
        self._top = Path(destination.directory)
        self._outputs = [path for path in destination.outputs if not os.path.isabs(path)]
        self.force = force
        self._committed = CommittedFiles()
        self._open_log: DeliveryLog | None = None
        self._draft = f".coterie-{os.urandom(8).hex()}"
        """The name under which each file is written, in its own directory, before it is renamed."""
        self._draft_directory: PurePosixPath | None = None
        self._shared_directory: PurePosixPath | None = None
        """The last directory that has kept its name. It has that for every owner, so it need not be claimed again."""
        self._with_old_journals: list[str] = []
        self._has_large_files = False
        self.notes = notes or DeliveryNotes()
        self._elsewhere = {
            name_output(path): LocalFiles(
                Destination(os.path.dirname(path), [os.path.basename(path)]), force, None, self.notes, explain_keeping
            )
            for path in filter(os.path.isabs, destination.outputs)
        }
        """For each output directory that is not below `_top`, by its name in the job."""

    @property
    def _log(self) -> DeliveryLog:
        if self._open_log is None:
            self._open_log = DeliveryLog(self._top)
            for draft in map(PurePosixPath, self._open_log.take_abandoned_drafts()):
                with (
                    suppress(FileNotFoundError, NotADirectoryError, PermissionError),  # its client has finished
                    open_directory(self._top, draft.parts[:-1]) as parent,
                ):
                    os.unlink(draft.name, dir_fd=parent)
        return self._open_log

    def extract(self, archive: ZipFile, owner: int, skipped: Container[str] = ()) -> list[str]:
        """Return the names that the files have here, without the directories."""
        names: list[str] = []
        for entry, info in iter_entries(archive):
            if entry.name in skipped:
                continue
            with archive.open(info) as content:
                name = self.write(entry, content, owner)
            if is_result(entry):
                names.append(name)
        return names

    def write(self, entry: FileEntry, content: IO[bytes] | None, owner: int) -> str:
        """Write a file, or create a directory. `content` is read to its end, unless the file is refused.

        `owner` is the number of the item or the batch that has written it, as the user counts them. Return the file's
        name, which has a suffix after a conflict.
        """
        if self._is_discarding or entry.name.startswith(LEFT_PREFIX):
            return entry.name
        if entry.name == CHANGE_FILE and self._changes is not None and content is not None:
            self._changes.add_change(content, owner)
            return entry.name
        first, slash, rest = entry.name.partition("/")
        if (other := self._elsewhere.get(first)) is not None:
            other._top.mkdir(parents=True, exist_ok=True)
            return str(other._top / other.write(replace(entry, name=other._outputs[0] + slash + rest), content, owner))
        path = PurePosixPath(entry.name)
        if ".." in path.parts or is_in_git(path) or "\0" in entry.name:
            self.notes.problems.add(f"{path} was not written, because it leads into .git or out of its directory")
            return entry.name
        if not is_within(str(path), self._outputs):
            if not entry.is_directory:
                self.notes.unnamed.add(str(path))
            return entry.name
        if str(path) in self._outputs and not entry.is_directory:  # a conflict would put a name beside the directory
            self.notes.problems.add(
                f"{path} was not written, because it is a file with the name of an output directory"
            )
            return entry.name
        try:
            with explain_log_errors():
                if entry.is_directory:
                    self._create_directory(entry, self._claim_directory(path, owner))
                else:
                    assert content is not None, "a file has content"
                    directory = self._claim_directory(path.parent, owner)
                    return str(self._write_file(entry, content, directory / path.name, owner))
        except NotADirectoryError:
            self.notes.problems.add(f"{path} was not written, because a link or a file is in its way")
        except OSError as error:
            self.notes.problems.add(f"cannot write {path}: {error.strerror or error}")
        return entry.name

    def _claim_directory(self, path: PurePosixPath, owner: int) -> PurePosixPath:
        """Return where the directory goes. That is elsewhere if another owner has a file in its way."""
        if path == self._shared_directory:
            return path
        claimed = PurePosixPath()
        for part in path.parts:
            claimed, _ = self._claim(claimed / part, Claim(_DIRECTORY, owner))
        if claimed == path:
            self._shared_directory = path
        return claimed

    def _claim(self, path: PurePosixPath, own: Claim) -> tuple[PurePosixPath, bool]:
        """Return the first name that no other content has in this delivery, and whether this content is new there."""
        while other := self._log.find_claim(str(path)):
            if other.digest == own.digest:
                return path, False
            renamed = path.with_name(f"{path.name}.batch-{own.owner:03}")
            if self._log.find_claim(str(renamed)) != own:  # a directory is claimed again for each of its files
                both = f"items or batches {other.owner} and {own.owner}"
                spelling = ", perhaps in another case" if self._log.ignores_case else ""
                self.notes.problems.add(f"{both} both wrote {path}{spelling}; the second is {renamed}")
            path = renamed
        self._log.add_claim(str(path), own)
        return path, True

    def _create_directory(self, entry: FileEntry, path: PurePosixPath) -> None:
        """Its mode and its time wait for `close`: the mode can forbid writing, and each file changes the time."""
        name = str(path)
        with open_directory(self._top, path.parts, creates=True) as directory:
            if name in self._outputs:  # these are the user's own
                return
            mode = os.fstat(directory).st_mode
            if not mode & stat.S_IWUSR:
                if not self.force and self._log.find(name).digest != _DIRECTORY:  # the user has protected it
                    return
                os.fchmod(directory, stat.S_IMODE(mode) | stat.S_IWUSR)
        if not entry.mode & stat.S_IWUSR:
            self._log.record(name, Delivered(_DIRECTORY))
        self._log.add_directory(FileEntry(name, entry.mode, entry.mtime_ns, 0))

    def _write_file(self, entry: FileEntry, content: IO[bytes], path: PurePosixPath, owner: int) -> PurePosixPath:
        if path.parent != self._draft_directory:
            self._log.record_draft(str(path.parent / self._draft))
            self._draft_directory = path.parent
        with open_directory(self._top, path.parts[:-1], creates=True) as parent:
            try:
                digest, draft = self._write_draft(entry, content, parent)
                self._log.ignores_case |= ignores_case(self._draft, parent)
                path, is_new = self._claim(path, Claim(digest, owner))
                if is_new:
                    self._place_draft(entry, digest, parent, path)
                if is_new and isinstance(content, LargeContent):
                    _record_cids(parent, path.name, draft, content.parts)
                    self._has_large_files = True
            finally:
                with suppress(FileNotFoundError):  # it has been renamed
                    os.unlink(self._draft, dir_fd=parent)
        return path

    def _write_draft(self, entry: FileEntry, content: IO[bytes], parent: int) -> tuple[str, os.stat_result]:
        """Return the digest and the status. Long runs of zeros become holes, so a sparse file stays sparse."""
        digest = hashlib.sha256()
        with open(os.open(self._draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent), "wb") as file:
            while chunk := content.read(CHUNK_BYTES):
                digest.update(chunk)
                if chunk == _HOLE:
                    file.truncate(file.seek(len(chunk), os.SEEK_CUR))
                else:
                    file.write(chunk)
            file.flush()
            self._set_metadata(file.fileno(), entry)
            return digest.hexdigest(), os.fstat(file.fileno())

    def _place_draft(self, entry: FileEntry, digest: str, parent: int, path: PurePosixPath) -> None:
        name = str(path)
        existing = _hash_file(parent, path.name)
        earlier = self._log.find(name) if existing else Delivered("")
        is_replacing = existing not in ("", digest)
        if is_replacing and (not self._may_replace(name, existing, earlier) or self._has_local_log(parent, path)):
            self.notes.changed.add(name)
            return
        if existing != digest and (reason := self._explain_keeping(self._top / name, self.force or not existing)):
            self.notes.problems.add(f"{name} was kept, because {reason}; to replace it, add --force")
            return
        has_old_journal = earlier.has_old_journal or (is_replacing and bool(self._list_journals(name)))
        if has_old_journal:
            self._with_old_journals.append(name)
        self._log.record(name, Delivered(digest, existing, has_old_journal))
        if existing == digest and self._update_in_place(entry, parent, path.name):
            return
        os.replace(self._draft, path.name, src_dir_fd=parent, dst_dir_fd=parent)
        if is_replacing:
            self.notes.replaced.add(name)
            self._log.record(name, Delivered(digest, "", has_old_journal))

    def _may_replace(self, name: str, digest: str, earlier: Delivered) -> bool:
        return self.force or digest in (earlier.digest, earlier.previous) or self._committed.contains(self._top / name)

    def _has_local_log(self, parent: int, path: PurePosixPath) -> bool:
        """A committed change to a database can be only in its write-ahead log. A reader leaves that file empty."""
        for name in self._list_journals(str(path)):
            if name.endswith(WRITE_AHEAD_SUFFIXES) and os.path.getsize(self._top / name):
                digest = _hash_file(parent, PurePosixPath(name).name)
                if not self._may_replace(name, digest, self._log.find(name)):
                    return True
        return False

    def _update_in_place(self, entry: FileEntry, parent: int, name: str) -> bool:
        """A program that has the file open keeps it. Return False if a hard link would share the change."""
        with open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=parent), "rb", buffering=0) as file:
            status = os.fstat(file.fileno())
            if status.st_nlink > 1 or status.st_uid != os.geteuid():
                return False
            self._set_metadata(file.fileno(), entry)
        return True

    def _set_metadata(self, descriptor: int, entry: FileEntry) -> None:
        """The owner can always read the result, because the next delivery must compare it."""
        mode = entry.mode & 0o1777 | stat.S_IRUSR
        if entry.is_directory:  # a local setgid bit says which group shares the directory
            mode |= stat.S_IXUSR | os.fstat(descriptor).st_mode & stat.S_ISGID
        try:
            os.utime(descriptor, ns=(entry.mtime_ns, entry.mtime_ns))
            os.fchmod(descriptor, mode)
        except (OSError, OverflowError):  # FAT has no modes, and a directory can belong to another user
            self.notes.without_metadata.add(entry.name)

    def has_written(self, path: Path) -> bool:
        """Return whether this delivery has a file or a directory at an absolute path."""
        files, name = self._find_owner(path)
        with explain_log_errors():
            return files._log.find_claim(name) is not None

    def _find_owner(self, path: Path) -> tuple["LocalFiles", str]:
        others = (other for other in self._elsewhere.values() if path.is_relative_to(other._top / other._outputs[0]))
        files = next(others, self)
        return files, os.path.relpath(path, files._top)

    def remove(self, path: Path) -> None:
        """Remove a file that an earlier delivery has written, and the directories that only it has needed."""
        files, name = self._find_owner(path)
        try:
            with explain_log_errors():
                files._remove(PurePosixPath(name))
        except FileNotFoundError:
            return
        except OSError as error:
            self.notes.problems.add(f"cannot remove the earlier result {name}: {error.strerror or error}")

    def _remove(self, path: PurePosixPath) -> None:
        name = str(path)
        with open_directory(self._top, path.parts[:-1]) as parent:
            digest = _hash_file(parent, path.name)
            earlier = self._log.find(name)
            if digest and not self._may_replace(name, digest, earlier):
                (self.notes.edited if earlier.digest else self.notes.changed).add(name)
                return
            os.unlink(path.name, dir_fd=parent)
        for directory in map(str, path.parents):
            if directory in self._outputs or not is_within(directory, self._outputs):
                return
            if self._log.find_claim(directory) is not None or os.listdir(self._top / directory):
                return
            (self._top / directory).rmdir()

    def close(self) -> None:
        for other in self._elsewhere.values():
            other.close()
        if self._has_large_files:
            prune_file_cids()
        if self._open_log is None:
            return
        with explain_log_errors(), closing(self._open_log) as log:
            for name in self._with_old_journals:
                for journal in self._list_journals(name):
                    if log.find_claim(journal) is None:
                        self._set_aside(PurePosixPath(journal))
                log.record(name, log.find(name)._replace(has_old_journal=False))
            for entry in log.list_directories():
                self._finish_directory(entry)
            log.forget_missing(self._top)
        self._open_log = None

    def _list_journals(self, name: str) -> list[str]:
        return [name + suffix for suffix in JOURNAL_SUFFIXES if os.path.isfile(f"{self._top}/{name}{suffix}")]

    def _set_aside(self, journal: PurePosixPath) -> None:
        """The journal of the previous database would silently roll the new one back."""
        stale = journal.with_name(f"{journal.name}.stale-{os.urandom(4).hex()}")
        with open_directory(self._top, journal.parts[:-1]) as parent:
            os.rename(journal.name, stale.name, src_dir_fd=parent, dst_dir_fd=parent)
        self.notes.stale_journals.add(str(stale))

    def _finish_directory(self, entry: FileEntry) -> None:
        try:
            with open_directory(self._top, PurePosixPath(entry.name).parts) as directory:
                self._set_metadata(directory, entry)
        except OSError:  # it has been moved since it was created
            self.notes.without_metadata.add(entry.name)


def _record_cids(parent: int, name: str, draft: os.stat_result, parts: Sequence[Part]) -> None:
    """Let a later command use a result as its input without reading it.

    The rename changes the ctime, so this must follow it. By then, the name can lead to an edited or a kept file.
    """
    with (
        suppress(OSError),
        open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent), "rb") as file,
    ):
        cids = FileCids(file.fileno())
        status = cids.status
        is_unchanged = status.st_size == draft.st_size and status.st_mtime_ns == draft.st_mtime_ns
        if not (os.path.samestat(status, draft) and is_unchanged):
            return
        start = 0
        for part in parts:
            cids.add([range(start, start + part.size)], part.blob)
            start += part.size
        cids.save()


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
