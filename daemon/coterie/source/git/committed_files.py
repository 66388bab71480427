"""Tells whether a file of a work tree is as it was committed."""

import hashlib
import os
import stat
from pathlib import Path
from tempfile import TemporaryFile
from typing import Final, NamedTuple

from coterie.source.git.git_command import GIT_S_MAX, GitFailed, query_git, run_git

_SHA1_DIGITS: Final = 40


class _TreeEntry(NamedTuple):
    mode: int
    id: str


class CommittedFiles:
    """Compares each file with the HEAD of the innermost repository that contains it.

    `git diff` and `git status` cannot do that. They overlook edits if the index says so, as with `skip-worktree` and
    `assume-unchanged`, and edits that a clean filter removes.
    """

    def __init__(self) -> None:
        self._trees: dict[Path, dict[str, _TreeEntry]] = {}

    def contains(self, path: Path) -> bool:
        """Return whether a checkout would bring the file or link back. Return False if that cannot be determined."""
        if path.parent not in self._trees:
            self._trees[path.parent] = _list_tree(path.parent)
        entry = self._trees[path.parent].get(path.name)
        try:
            return entry is not None and _has_mode(path, entry.mode) and _has_content(path, entry.id)
        except (GitFailed, OSError):
            return False


def _list_tree(directory: Path) -> dict[str, _TreeEntry]:
    entries: dict[str, _TreeEntry] = {}
    for line in query_git(directory, "ls-tree", "-z", "HEAD", timeout_s=GIT_S_MAX).split("\0")[:-1]:
        metadata, _, name = line.partition("\t")
        mode, _, id_ = metadata.split()
        entries[name] = _TreeEntry(int(mode, 8), id_)
    return entries


def _has_mode(path: Path, committed: int) -> bool:
    mode = path.lstat().st_mode
    if stat.S_IFMT(mode) != stat.S_IFMT(committed):
        return False
    if stat.S_ISLNK(mode) or mode & stat.S_IXUSR == committed & stat.S_IXUSR:
        return True
    return query_git(path.parent, "config", "--type=bool", "core.fileMode") == "false"


def _has_content(path: Path, blob: str) -> bool:
    if path.is_symlink():
        return os.readlink(path) == run_git(path.parent, "cat-file", "blob", blob, timeout_s=GIT_S_MAX)
    algorithm = "sha1" if len(blob) == _SHA1_DIGITS else "sha256"
    header = hashlib.new(algorithm, b"blob %d\0" % path.stat().st_size, usedforsecurity=False)
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, header.copy).hexdigest()
    if digest == blob:
        return True
    with TemporaryFile() as checked_out:  # line endings and Git LFS make a file differ from its blob
        run_git(path.parent, "cat-file", "--filters", f"HEAD:./{path.name}", timeout_s=GIT_S_MAX, out=checked_out)
        checked_out.seek(0)
        return digest == hashlib.file_digest(checked_out, header.copy).hexdigest()
