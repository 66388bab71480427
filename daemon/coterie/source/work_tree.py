"""Records a work tree, including uncommitted changes and submodules, as a git tree object.

The repository is not modified: the index is copied, and new objects are written to a staging directory.
"""

import os
import shutil
import stat
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from coterie.source.data_directories import DATA_DIR_FILES, DataDirectories
from coterie.source.git.git_command import GitFailed, run_git
from coterie.source.listing import SUBMODULE_DEPTH_MAX, list_added
from coterie.source.outgoing import CREDENTIALS_REASON, Outgoing
from coterie.source.value_files import DEFAULT_VALUE_FILES, EXCLUSION_REASON, find_value_files, is_default_value_file
from coterie_protocols.errors import UserError

FILES_MAX: Final = 200_000
BYTES_MAX: Final = 4 * 1024**3
LARGEST_FILES_SHOWN: Final = 3
"""The number of files to list in the error for a tree that is too large."""
GIT_S_MAX: Final = 300.0
_GITLINK: Final = "160000"
"""The mode of a submodule in git's listings."""


@dataclass(frozen=True, slots=True)
class WorkTree:
    """A snapshot of a repository. `files` is the ID of a tree object, and `commit` is the ID of HEAD.

    `modules` holds the checked-out submodules, keyed by their index among all gitlinks. `value_files` are recorded as
    they were committed, regardless of their content on disk.
    """

    directory: Path
    commit: str
    files: str
    modules: Mapping[int, "WorkTree"]
    value_files: frozenset[str] = frozenset()


class WorkTreeRecorder:
    """A recorder of work trees. `skipped` lists the paths that were not recorded, with reasons.

    Uncommitted changes to `value_files`, which are paths in the top-level tree, are not recorded. Nor are those to the
    default value files of any directory, or files of credentials that were never committed.
    """

    def __init__(self, staging_dir: Path, value_files: Collection[str] = ()) -> None:
        self._value_files = value_files
        self._staging_dir = staging_dir
        self._object_dirs: list[str] = []
        self._bytes = self._files = self._indexes = 0
        self.skipped: list[str] = []

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables that let git find all objects of the recorded trees."""
        quoted = (store.replace("\\", "\\\\").replace('"', '\\"') for store in self._object_dirs)
        stores = ":".join(f'"{store}"' for store in quoted)
        return {"GIT_OBJECT_DIRECTORY": str(self._staging_dir), "GIT_ALTERNATE_OBJECT_DIRECTORIES": stores}

    def record(self, directory: Path, commit: str, prefix: str = "", depth_max: int = SUBMODULE_DEPTH_MAX) -> WorkTree:
        """Record the work tree in `directory`, whose path in the top-level tree is `prefix`.

        Raise UserError on failure.
        """
        self._object_dirs.append(_resolve_git_path(directory, "objects"))
        self._indexes += 1
        index = self._staging_dir / f"index-{self._indexes}"
        if os.path.exists(real_index := _resolve_git_path(directory, "index")):
            shutil.copy2(real_index, index)  # git needs the original time to notice edits made in the same second
        environment = {**self.environment, "GIT_INDEX_FILE": str(index)}
        data_dirs = DataDirectories(directory)
        pathspecs = [f":(glob)**/{name}" for name in (*DATA_DIR_FILES, *DEFAULT_VALUE_FILES)]
        listing = query_work_tree(directory, environment, "ls-files", "-z", f"--with-tree={commit}", "--", *pathspecs)
        tracked = listing.split("\0")[:-1]
        data_dirs.refuse_tracked([name for name in tracked if os.path.basename(name) in DATA_DIR_FILES])
        changed = list(self._list_changed(directory, environment, prefix, data_dirs))
        names = "".join(f"{name}\0" for name in changed)
        # A job reads these objects only once, so use the fastest compression.
        update = ("-c", "core.looseCompression=1", "update-index", "--add", "--remove", "--replace", "-z", "--stdin")
        query_work_tree(directory, environment, *update, stdin=names)
        value_files = frozenset(name.removeprefix(prefix) for name in self._value_files if name.startswith(prefix))
        value_files |= find_value_files(directory, names=(*tracked, *changed))
        if value_files:
            self._restore_committed(directory, environment, commit, prefix, value_files)
        files = query_work_tree(directory, environment, "write-tree", "--missing-ok").strip()
        modules = dict(self._record_modules(directory, environment, prefix, depth_max)) if depth_max else {}
        return WorkTree(directory, commit, files, modules, value_files)

    def _restore_committed(
        self, directory: Path, environment: Mapping[str, str], commit: str, prefix: str, names: Iterable[str]
    ) -> None:
        """Reset the index entries of `names` to their state in `commit`, which also undoes staged changes."""
        pathspecs = ("--", *(f":(literal){name}" for name in names))
        changed = query_work_tree(
            directory, environment, "diff-index", "--cached", "--name-only", "-z", commit, *pathspecs
        )
        if changed:
            query_work_tree(directory, environment, "reset", "--quiet", commit, *pathspecs)
            self.skipped += [f"{prefix}{name}: {EXCLUSION_REASON}" for name in changed.split("\0") if name]

    def record_commit(self, repository: Path, commit: str) -> WorkTree:
        """Record a commit of a bare repository. Raise UserError on failure."""
        self._object_dirs.append(_resolve_git_path(repository, "objects"))
        return WorkTree(
            repository, commit, query_work_tree(repository, {}, "rev-parse", f"{commit}^{{tree}}").strip(), {}
        )

    def _list_changed(
        self, directory: Path, environment: Mapping[str, str], prefix: str, data_dirs: DataDirectories
    ) -> Iterator[str]:
        """Yield the paths that differ from the index.

        Unreadable paths are skipped, so their indexed version is used.
        """
        changed = query_work_tree(
            directory, environment, "diff-files", "--name-only", "--ignore-submodules=dirty", "-z"
        )
        untracked = query_work_tree(directory, environment, "ls-files", "--others", "--exclude-standard", "-z")
        credentials = self._remove_credentials(directory, environment, prefix, untracked.split("\0")[:-1])
        sizes: dict[str, int] = {}
        for name in dict.fromkeys(entry.rstrip("/") for entry in (changed + untracked).split("\0") if entry):
            if data_dirs.contains(name) or name in credentials:
                continue
            reason, size = _inspect_path(directory / name)
            if reason:
                self.skipped.append(f"{prefix}{name}: {reason}")
                continue
            sizes[f"{prefix}{name}"] = size
            yield name
        self._files += len(sizes)
        self._bytes += sum(sizes.values())
        if self._files > FILES_MAX:
            raise build_file_count_error(directory, FILES_MAX, sizes)
        if self._bytes > BYTES_MAX:
            raise build_size_error(directory, BYTES_MAX, sizes)

    def _remove_credentials(
        self, directory: Path, environment: Mapping[str, str], prefix: str, untracked: Iterable[str]
    ) -> set[str]:
        """Return the new files of credentials, and take those that are staged out of the copy of the index."""
        added = list_added(directory)
        credentials = Outgoing(directory).select_credentials(added.union(untracked))
        # `record` restores the files of secrets and variables, and the targets of such links.
        credentials = {name for name in credentials if not is_default_value_file(name)}
        if staged := "".join(f"{name}\0" for name in credentials & added):
            query_work_tree(directory, environment, "update-index", "--force-remove", "-z", "--stdin", stdin=staged)
        self.skipped += [f"{prefix}{name}: {CREDENTIALS_REASON}" for name in sorted(credentials)]
        return credentials

    def _record_modules(
        self, directory: Path, environment: Mapping[str, str], prefix: str, depth_max: int
    ) -> Iterator[tuple[int, WorkTree]]:
        for number, name in enumerate(
            parse_gitlinks(query_work_tree(directory, environment, "ls-files", "--stage", "-z"))
        ):
            module = directory / name
            commit = _resolve_head(module) if (module / ".git").exists() else ""
            if commit:
                yield number, self.record(module, commit, f"{prefix}{name}/", depth_max - 1)


class TreeTooLarge(UserError):
    """A source tree has too many files or bytes."""


def build_file_count_error(root: Path, files_max: int, names: Iterable[str]) -> UserError:
    """Return the error for too many files, naming the top-level directory that has the most."""
    directory, count = Counter(name.partition("/")[0] for name in names).most_common(1)[0]
    return TreeTooLarge(
        f"{root}: more than {files_max} files, {count} of them in {directory}",
        "move the files that the run does not need, or add them to .gitignore",
    )


def build_size_error(root: Path, bytes_max: int, sizes: Mapping[str, int]) -> UserError:
    """Return the error for too many bytes, naming the largest files."""
    largest = sorted(sizes, key=lambda name: -sizes[name])[:LARGEST_FILES_SHOWN]
    details = ", ".join(f"{name} ({sizes[name]} bytes)" for name in largest)
    return TreeTooLarge(
        f"{root}: more than {bytes_max} bytes; largest files: {details}",
        "move large files, or add them to .gitignore",
    )


def parse_gitlinks(output: str) -> Iterator[str]:
    """Yield the submodule paths from the output of `git ls-files --stage -z`."""
    return (entry.partition("\t")[2] for entry in output.split("\0") if entry.startswith(_GITLINK))


def _inspect_path(path: Path) -> tuple[str, int]:
    """Return the reason why git cannot add `path` (empty if git can add it), and the file's size."""
    try:
        status = path.lstat()
    except (FileNotFoundError, NotADirectoryError):
        return "", 0  # deleted, which git must record too
    except OSError as error:
        return error.strerror or "", 0
    if stat.S_ISDIR(status.st_mode):
        is_empty_repository = (path / ".git").exists() and not _resolve_head(path)
        return "a repository with no commits" if is_empty_repository else "", 0
    if stat.S_ISLNK(status.st_mode):
        return "", 0
    if not stat.S_ISREG(status.st_mode):
        return "not a regular file or a symlink", 0
    return "" if os.access(path, os.R_OK) else "Permission denied", status.st_size


def _resolve_head(directory: Path) -> str:
    try:
        return run_git(directory, "rev-parse", "--verify", "--quiet", "HEAD^{commit}", timeout_s=GIT_S_MAX).strip()
    except GitFailed:
        return ""


def _resolve_git_path(directory: Path, name: str) -> str:
    return query_work_tree(directory, {}, "rev-parse", "--path-format=absolute", "--git-path", name).removesuffix("\n")


def query_work_tree(
    directory: Path, environment: Mapping[str, str], *arguments: str, stdin: str = "", out: IO[bytes] | None = None
) -> str:
    """Run git and return its output, or write it to `out`. Raise UserError on failure."""
    try:
        return run_git(directory, *arguments, timeout_s=GIT_S_MAX, stdin=stdin, out=out, environment=environment)
    except GitFailed as error:
        raise UserError(
            f"cannot read the git work tree {directory}: {error}", "run `git status` in that directory for details"
        ) from None
