"""Replaces several files of the project, either all or none, even if the process is killed.

1. The new files are written to JOURNAL_DIR, and then the journal that lists them.
2. Each old file is moved there, and then each new one is moved into its place.
3. The journal is deleted, which completes the transaction.

Whatever finds a journal undoes step 2. No file of the project is touched before the journal is complete, and no old
file is deleted while there is one.
"""

import errno
import json
import os
import shutil
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

from coterie.cli.render.output import print_message
from coterie.features.exec.changes.change import (
    JOURNAL_DIR,
    Entry,
    Version,
    decode_version,
    find_file,
    has_content,
    read_version,
    require_safe_name,
)
from coterie.features.exec.local.locks import lock_directory
from coterie.sandbox.removal import remove_path
from coterie.system.directories import open_directory
from coterie_protocols.errors import BadMessage, UserError

LINK_BYTES_MAX: Final = 4096
_JOURNAL_FILE: Final = "journal.json"


class _Obstructed(UserError):
    """Something else has the name of a file, or of one of its parents."""


class _Step(NamedTuple):
    name: str
    new: Version | None


@contextmanager
def lock_project(root: Path) -> Generator[None]:
    """Exclude other transactions, and undo an interrupted one. Raise UserError or OSError."""
    with lock_directory(root):
        if _roll_back(root):
            print_message("an interrupted command had applied a part of a change, which is now undone")
        yield


class Transaction:
    """Use it inside `lock_project`, through `begin`. The methods raise OSError, or UserError for a conflict."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._directory = root / JOURNAL_DIR
        self._entries: list[Entry] = []

    @classmethod
    @contextmanager
    def begin(cls, root: Path) -> Generator["Transaction"]:
        """Undo whatever the block has not committed."""
        transaction = cls(root)
        try:
            transaction._directory.mkdir(mode=0o700)
            (transaction._directory / ".gitignore").write_text("*\n")
            yield transaction
        finally:
            _roll_back(root)

    def add(self, entry: Entry, content: IO[bytes] | None) -> None:
        """`entry.old` must be exactly what the project has."""
        staged = self._directory / f"new-{len(self._entries)}"
        if entry.new is not None:
            assert content is not None, "a new file has content"
            _stage(staged, entry.new, content)
        self._entries.append(entry)

    def commit(self) -> None:
        steps = [_Step(entry.name, entry.new) for entry in self._entries]
        draft = self._directory / "draft"
        draft.write_text(json.dumps(steps))
        draft.replace(self._directory / _JOURNAL_FILE)
        for number, entry in enumerate(self._entries):
            if entry.old is not None:
                self._take_old(entry, self._directory / f"old-{number}")
        for number, entry in enumerate(self._entries):
            if entry.new is not None:
                _place(self._directory / f"new-{number}", self._root, entry.name)
        (self._directory / _JOURNAL_FILE).unlink()

    def _take_old(self, entry: Entry, kept: Path) -> None:
        *parents, base = entry.name.split("/")
        try:
            with open_directory(self._root, parents) as parent:
                os.rename(base, kept, src_dir_fd=parent)
        except OSError as error:
            raise OSError(error.errno, error.strerror, entry.name) from None
        if read_version(find_file(kept.parent, kept.name)) != entry.old:  # an editor has just saved it
            raise UserError(f"{entry.name} has changed here")


def _stage(path: Path, version: Version, content: IO[bytes]) -> None:
    if version.is_link:
        os.symlink(content.read(LINK_BYTES_MAX), path)
    else:
        with path.open("xb") as file:
            shutil.copyfileobj(content, file)
    if not has_content(path, version.id):
        raise BadMessage("a file's content is damaged")
    if not version.is_link:
        path.chmod(version.mode & 0o777)


def _place(source: Path, root: Path, name: str) -> None:
    """Replace nothing but empty directories, and follow no link."""
    *parents, base = name.split("/")
    try:
        with open_directory(root, parents, creates=True) as parent:
            path = root / name
            if path.is_dir() and not path.is_symlink():
                for directory, _, _ in os.walk(path, topdown=False):
                    os.rmdir(directory)
            if os.path.lexists(path):
                raise FileExistsError
            os.rename(source, base, dst_dir_fd=parent)
    except OSError as error:
        if isinstance(error, FileExistsError) or error.errno in (errno.ENOTDIR, errno.ELOOP, errno.ENOTEMPTY):
            raise _Obstructed(f"a link, a file or a directory is in the way of {name}") from None
        raise OSError(error.errno, error.strerror, name) from None


def _roll_back(root: Path) -> bool:
    """Return whether there was a journal. This can be interrupted and repeated too."""
    directory = root / JOURNAL_DIR
    if directory.is_symlink():
        raise UserError(f"{directory} is a link", "remove it")
    journal = directory / _JOURNAL_FILE
    has_journal = journal.exists()
    if has_journal:
        try:
            steps = [
                _Step(require_safe_name(name), decode_version(new)) for name, new in json.loads(journal.read_bytes())
            ]
            _undo(root, steps)
        except (UserError, BadMessage, OSError, ValueError, TypeError) as error:
            raise UserError(
                f"cannot undo a change that was applied in part: {error}",
                f"{journal} lists its files, and old-N is the original of each; restore them, and remove the directory",
            ) from None
        journal.unlink()
    remove_path(directory)
    return has_journal


def _undo(root: Path, steps: Sequence[_Step]) -> None:
    """A file that the user has restored or edited since the interruption stays. Git or a copy has its original."""
    directory = root / JOURNAL_DIR
    for number, step in enumerate(steps):
        staged = directory / f"new-{number}"
        path = find_file(root, step.name)
        if step.new and path and not os.path.lexists(staged) and has_content(path, step.new.id):
            path.rename(staged)
    for number, step in enumerate(steps):
        if os.path.lexists(directory / f"old-{number}"):
            with suppress(_Obstructed):
                _place(directory / f"old-{number}", root, step.name)
