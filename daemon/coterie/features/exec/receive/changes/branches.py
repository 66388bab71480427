"""Commits changes without touching the working tree, the index or HEAD.

A commit depends only on the run and the user's identity, so a second delivery finds the branches of the first.
"""

import json
import re
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple
from zipfile import ZipFile

from coterie.features.exec.changes.change import (
    BASE_MEMBER,
    Base,
    Change,
    Entry,
    Version,
    name_new_member,
    read_change_untrusted,
)
from coterie.features.exec.changes.job_repository import IDENTITY, join_names
from coterie.features.exec.changes.target import is_in_nested_repository, run_local_git
from coterie.formats.humanize import format_count
from coterie.source.git.git_command import query_git
from coterie_protocols.errors import BadMessage, UserError

ENTRIES_PER_COMMAND_MAX: Final = 200
_BASE_BYTES_MAX: Final = 4096
_COMMIT_ID: Final = re.compile(r"([0-9a-f]{40}|[0-9a-f]{64})?")


class Commit(NamedTuple):
    id: str
    tree: str


class Branches:
    """`base_archive` is the artifact of the uncommitted changes. The constructor and the methods raise UserError,
    OSError, BadMessage or the errors of a damaged zip.
    """

    def __init__(self, root: Path, base_archive: ZipFile, scratch: Path) -> None:
        self._root = root
        self._content = scratch / "content"
        with base_archive.open(BASE_MEMBER) as member:
            base = Base(**json.loads(member.read(_BASE_BYTES_MAX)))
        if not _COMMIT_ID.fullmatch(base.head):
            raise BadMessage("its base is not a commit")
        self._env = {"GIT_INDEX_FILE": str(scratch / "index"), **_choose_signature(root, int(base.time_s))}
        head = self._find_head(base.head)
        uncommitted = read_change_untrusted(base_archive)
        self._base = self._commit(head, base_archive, uncommitted, "Add the uncommitted changes") or head
        self.has_uncommitted = self._base != head

    def _run(self, *arguments: str, stdin: str = "") -> str:
        return run_local_git(self._root, *arguments, stdin=stdin, env=self._env).removesuffix("\n")

    def _find_head(self, head: str) -> Commit:
        if not head:
            return Commit("", self._run("mktree"))
        tree = query_git(self._root, "rev-parse", "--verify", "--quiet", f"{head}^{{commit}}^{{tree}}")
        if not tree:
            raise UserError(f"this repository lacks {head}, on which the run is based", "fetch it, and try again")
        return Commit(head, tree)

    def commit(self, archive: ZipFile, change: Change, message: str) -> Commit | None:
        """Return None if Git would see no change."""
        for entry in change.entries:
            if not entry.is_ignored and is_in_nested_repository(self._root, entry.name):
                raise UserError(
                    f"{entry.name} is in a submodule or another repository", "give `coterie output` --apply"
                )
        return self._commit(self._base, archive, change, message)

    def _commit(self, parent: Commit, archive: ZipFile, change: Change, message: str) -> Commit | None:
        deleted: list[str] = []
        written: list[str] = []
        for number, entry in enumerate(change.entries):
            if entry.is_ignored:
                continue
            if entry.new is None:
                deleted.append(entry.name)
            else:
                blob = self._store(archive, number, entry, entry.new)
                written.append(f"{entry.new.git_mode},{blob},{entry.name}")
        tree = self._write_tree(parent.tree, deleted, written)
        if tree == parent.tree:
            return None
        parents = ("-p", parent.id) if parent.id else ()
        return Commit(self._run("commit-tree", tree, *parents, stdin=f"{message}\n"), tree)

    def _store(self, archive: ZipFile, number: int, entry: Entry, new: Version) -> str:
        """Convert it as `git add` would, by the attributes of the working tree, and never by those of a change."""
        with archive.open(name_new_member(number)) as member, self._content.open("wb") as file:
            shutil.copyfileobj(member, file)
        conversion = "--no-filters" if new.is_link else f"--path={entry.name}"
        return self._run("hash-object", "-w", conversion, str(self._content))

    def _write_tree(self, base_tree: str, deleted: Sequence[str], written: Sequence[str]) -> str:
        """Git would only warn about an invalid name on standard input, but refuses one that is an argument."""
        self._run("read-tree", base_tree)
        if deleted:
            self._run("update-index", "--force-remove", "-z", "--stdin", stdin=join_names(deleted))
        for start in range(0, len(written), ENTRIES_PER_COMMAND_MAX):
            options = (
                word for info in written[start : start + ENTRIES_PER_COMMAND_MAX] for word in ("--cacheinfo", info)
            )
            self._run("update-index", "--add", *options)
        return self._run("write-tree")

    def create(self, branch: str, commit: Commit) -> None:
        """A branch that already has the commit is left as it is, because the user may have continued it."""
        ref = f"refs/heads/{branch}"
        if not query_git(self._root, "rev-parse", "--verify", "--quiet", ref):
            self._run("update-ref", "--no-deref", "-m", "coterie exec", ref, commit.id, "")
        elif self._run("rev-list", "--max-count=1", commit.id, f"^{ref}", "--"):
            raise UserError(f"the branch {branch} exists, with other commits", "give `coterie output` another --branch")

    def describe_size(self, commit: Commit) -> str:
        rows = self._run("diff-tree", "-r", "--numstat", "--find-renames", self._base.tree, commit.tree).split("\n")
        counts = [row.split("\t")[:2] for row in rows]
        added = sum(int(count) for count, _ in counts if count.isdecimal())
        removed = sum(int(count) for _, count in counts if count.isdecimal())
        return f"{format_count(len(rows), 'file')}, +{added:,} -{removed:,}"


def _choose_signature(root: Path, time_s: int) -> dict[str, str]:
    env: dict[str, str] = {}
    for role in ("AUTHOR", "COMMITTER"):
        env[f"GIT_{role}_DATE"] = f"@{time_s} +0000"
        if not query_git(root, "var", f"GIT_{role}_IDENT"):
            env |= {f"GIT_{role}_{key.upper()}": value for key, value in IDENTITY.items()}
    return env
