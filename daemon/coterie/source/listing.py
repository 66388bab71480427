"""Lists the files of a source tree that no ignore rule matches. In a repository, Git applies the rules."""

import os
import stat
from collections import defaultdict
from collections.abc import Collection, Iterator
from enum import Enum, auto
from pathlib import Path
from typing import Final

from coterie.source.caches import is_cache
from coterie.source.git.git_command import GIT_S_MAX, GitFailed, run_git, run_git_if_repository
from coterie.source.patterns import IgnoreFiles
from coterie.source.walker import walk
from coterie_protocols.errors import UserError

SUBMODULE_DEPTH_MAX: Final = 8


class Tracking(Enum):
    """What the innermost repository that contains a file knows about it."""

    UNTRACKED = auto()
    ADDED = auto()
    """It is in the index but not in HEAD. `git add -A` takes every file, so this does not show that it is public."""
    TRACKED = auto()
    HIDDEN = auto()
    """It is tracked, but `skip-worktree` or `assume-unchanged` hides its edits from Git."""


_TRACKING_BY_TAG: Final = {"?": Tracking.UNTRACKED, "H": Tracking.TRACKED, "M": Tracking.TRACKED}


def read_tag(entry: str) -> Tracking:
    """`entry` is from `git ls-files -v`, whose other tags all mark hidden files."""
    return _TRACKING_BY_TAG.get(entry[0], Tracking.HIDDEN)


def list_unignored(root: Path) -> Iterator[tuple[str, Tracking]]:
    """Raise UserError.

    Outside Git, yield the directory of a Python virtual environment but not its files, because a virtual environment
    cannot be relocated. An unreadable directory represents its files too.
    """
    if is_clone(str(root)) or run_git_if_repository(root, "rev-parse", "--is-inside-work-tree") is not None:
        return _list_in_git(root, "", SUBMODULE_DEPTH_MAX)
    return _list_outside_git(root)


def is_clone(directory: str) -> bool:
    """In a submodule or an additional work tree, `.git` is a file."""
    return os.path.isfile(f"{directory}/.git") or os.path.exists(f"{directory}/.git/HEAD")


def is_venv(directory: str) -> bool:
    return os.path.exists(f"{directory}/pyvenv.cfg")


def list_added(root: Path) -> set[str]:
    """Return the files below `root` that the index has and HEAD lacks. Raise UserError."""
    options = ("--cached", "--ita-visible-in-index", "--diff-filter=A", "--no-renames", "--relative", "--name-only")
    return set((run_git_if_repository(root, "diff", *options, "-z") or "").split("\0")[:-1])


def _list_in_git(root: Path, prefix: str, depth: int) -> Iterator[tuple[str, Tracking]]:
    """Recurse into submodules and nested clones, which Git lists as directories."""
    output = run_git_if_repository(root, "ls-files", "-cov", "--exclude-standard", "-z") or ""
    added = list_added(root)
    for entry in dict.fromkeys(output.split("\0")[:-1]):
        name = entry[2:].rstrip("/")
        tracking = Tracking.ADDED if name in added else read_tag(entry)
        if tracking is Tracking.UNTRACKED and not entry.endswith("/"):  # Git has just seen this file on the disk
            yield prefix + name, tracking
            continue
        path = f"{root}/{name}"  # a Path would cost more than the system call
        try:
            mode = os.lstat(path).st_mode
        except OSError:  # only the index has it
            continue
        if not stat.S_ISDIR(mode):
            yield prefix + name, tracking
        elif depth and os.path.exists(f"{path}/.git"):
            yield from _list_in_git(Path(path), f"{prefix}{name}/", depth - 1)


def _list_outside_git(root: Path) -> Iterator[tuple[str, Tracking]]:
    ignore_files = IgnoreFiles(root)
    entered: set[str] = set()
    for name, is_directory in walk(root, is_skipped=_is_git_entry, is_entered=entered.__contains__):
        if ignore_files.ignores(name, is_directory=is_directory):
            continue
        if not is_directory:
            yield name, Tracking.UNTRACKED
            continue
        path = f"{root}/{name}"
        if is_venv(path) or not os.access(path, os.R_OK):
            yield name, Tracking.UNTRACKED
        elif is_clone(path):
            yield from _list_in_git(Path(path), f"{name}/", SUBMODULE_DEPTH_MAX)
        elif not is_cache(path):
            entered.add(name)


def list_below(top: Path, start: str = "") -> Iterator[tuple[str, bool]]:
    """Walk a directory without its repositories' own files. No ignore rule applies."""
    return walk(top, start, _is_git_entry)


def _is_git_entry(name: str) -> bool:
    return f"/{name}".endswith("/.git")


def select_ignored_directories(root: Path, names: Collection[str]) -> set[str]:
    """Ask the innermost repository of each directory, if it has one. Raise UserError."""
    ignore_files = IgnoreFiles(root)
    ignored: set[str] = set()
    groups: defaultdict[Path, list[str]] = defaultdict(list)
    for name in names:
        if clone := next((parent for parent in (root / name).parents if is_clone(str(parent))), None):
            groups[clone].append(f"{root}/{name}\0")
        elif ignore_files.ignores(name, is_directory=True):
            ignored.add(name)
    for clone, paths in groups.items():
        try:
            output = run_git(
                clone, "check-ignore", "--no-index", "-z", "--stdin", timeout_s=GIT_S_MAX, stdin="".join(paths)
            )
        except GitFailed as error:
            if error.code == 1:  # it ignores none
                continue
            raise UserError(f"cannot read the ignore rules of {clone}: {error}") from None
        ignored.update(os.path.relpath(path, root) for path in output.split("\0")[:-1])
    return ignored
