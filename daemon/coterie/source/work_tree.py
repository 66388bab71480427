"""Records what lies in a work tree as a tree of git's own: with what was not committed, and with its submodules.

The repository stays as it is: the index is a copy, and new objects go into a folder aside.
"""

import os
import shutil
import stat
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from coterie.source.git.git_command import GitFailed, run_git
from coterie_protocols.errors import UserError

FILES_MAX: Final = 200_000
BYTES_MAX: Final = 4 * 1024**3
MODULES_DEEP_MAX: Final = 8
LARGEST: Final = 3
"""The files that are named where there are too many bytes."""
GIT_S_MAX: Final = 300.0
_LINK: Final = "160000"
"""The mode of a repository within another one, in git's lists."""


@dataclass(frozen=True, slots=True)
class WorkTree:
    """A repository as it lies there: `files` is the id of a tree, `commit` that of its HEAD.

    `modules` are the repositories in it, by their places among all that git lists there: those that are not checked
    out are missing.
    """

    folder: Path
    commit: str
    files: str
    modules: Mapping[int, "WorkTree"]


class Recorder:
    """Records work trees. `left_out` says what is missing, and why."""

    def __init__(self, aside: Path) -> None:
        self._aside = aside
        self._stores: list[str] = []
        self._bytes = self._files = self._indexes = 0
        self.left_out: list[str] = []

    @property
    def environment(self) -> dict[str, str]:
        """Lets git see all objects that the work trees are made of."""
        quoted = (store.replace("\\", "\\\\").replace('"', '\\"') for store in self._stores)
        stores = ":".join(f'"{store}"' for store in quoted)
        return {"GIT_OBJECT_DIRECTORY": str(self._aside), "GIT_ALTERNATE_OBJECT_DIRECTORIES": stores}

    def record(self, folder: Path, commit: str, within: str = "", deep_max: int = MODULES_DEEP_MAX) -> WorkTree:
        """Records the work tree `folder`; `within` is its path in the outermost one. Raises UserError."""
        self._stores.append(_path(folder, "objects"))
        self._indexes += 1
        index = self._aside / f"index-{self._indexes}"
        if os.path.exists(own := _path(folder, "index")):
            shutil.copyfile(own, index)
        environment = {**self.environment, "GIT_INDEX_FILE": str(index)}
        names = "".join(f"{name}\0" for name in self._changed(folder, environment, within))
        # Files that lie there for a job to read once need no good compression.
        update = ("-c", "core.looseCompression=1", "update-index", "--add", "--remove", "--replace", "-z", "--stdin")
        ask_work_tree(folder, environment, *update, stdin=names)
        files = ask_work_tree(folder, environment, "write-tree", "--missing-ok").strip()
        modules = dict(self._modules(folder, environment, within, deep_max)) if deep_max else {}
        return WorkTree(folder, commit, files, modules)

    def committed(self, repository: Path, commit: str) -> WorkTree:
        """Records a commit of a repository without a work tree. Raises UserError."""
        self._stores.append(_path(repository, "objects"))
        return WorkTree(
            repository, commit, ask_work_tree(repository, {}, "rev-parse", f"{commit}^{{tree}}").strip(), {}
        )

    def _changed(self, folder: Path, environment: Mapping[str, str], within: str) -> Iterator[str]:
        """Lists what differs from the index, without what cannot be read: of that the index has the last word."""
        changed = ask_work_tree(folder, environment, "diff-files", "--name-only", "--ignore-submodules=dirty", "-z")
        new = ask_work_tree(folder, environment, "ls-files", "--others", "--exclude-standard", "-z")
        sizes: dict[str, int] = {}
        for name in dict.fromkeys(each.rstrip("/") for each in (changed + new).split("\0") if each):
            why, size = _look(folder / name)
            if why:
                self.left_out.append(f"{within}{name}: {why}")
                continue
            sizes[f"{within}{name}"] = size
            yield name
        self._files += len(sizes)
        self._bytes += sum(sizes.values())
        if self._files > FILES_MAX:
            raise refuse_files(folder, FILES_MAX, sizes)
        if self._bytes > BYTES_MAX:
            raise refuse_bytes(folder, BYTES_MAX, sizes)

    def _modules(
        self, folder: Path, environment: Mapping[str, str], within: str, deep_max: int
    ) -> Iterator[tuple[int, WorkTree]]:
        for number, name in enumerate(links_in(ask_work_tree(folder, environment, "ls-files", "--stage", "-z"))):
            module = folder / name
            commit = _head(module) if (module / ".git").exists() else ""
            if commit:
                yield number, self.record(module, commit, f"{within}{name}/", deep_max - 1)


def refuse_files(root: Path, files_max: int, names: Iterable[str]) -> UserError:
    """Names the folder with most of them."""
    folder, count = Counter(name.partition("/")[0] for name in names).most_common(1)[0]
    return UserError(
        f"{root}: more than {files_max} files, {count} of them in {folder}",
        "ignore what the run does not need in .gitignore",
    )


def refuse_bytes(root: Path, bytes_max: int, sizes: Mapping[str, int]) -> UserError:
    """Names the largest of the files."""
    largest = sorted(sizes, key=lambda name: -sizes[name])[:LARGEST]
    told = ", ".join(f"{name} has {sizes[name]}" for name in largest)
    return UserError(f"{root}: more than {bytes_max} bytes: {told}", "ignore large files in .gitignore")


def links_in(listed: str) -> Iterator[str]:
    """The paths of repositories within a repository, from what `git ls-files --stage -z` prints."""
    return (entry.partition("\t")[2] for entry in listed.split("\0") if entry.startswith(_LINK))


def _look(path: Path) -> tuple[str, int]:
    """The reason why git could not take what lies there, empty if it can; and its size."""
    try:
        found = path.lstat()
    except (FileNotFoundError, NotADirectoryError):
        return "", 0  # it was removed, and that is what git is to know
    except OSError as error:
        return error.strerror or "", 0
    if stat.S_ISDIR(found.st_mode):
        is_empty_repository = (path / ".git").exists() and not _head(path)
        return "a repository without a commit" if is_empty_repository else "", 0
    if stat.S_ISLNK(found.st_mode):
        return "", 0
    if not stat.S_ISREG(found.st_mode):
        return "neither a file nor a symbolic link", 0
    return "" if os.access(path, os.R_OK) else "Permission denied", found.st_size


def _head(folder: Path) -> str:
    try:
        return run_git(folder, "rev-parse", "--verify", "--quiet", "HEAD^{commit}", timeout_s=GIT_S_MAX).strip()
    except GitFailed:
        return ""


def _path(folder: Path, name: str) -> str:
    return ask_work_tree(folder, {}, "rev-parse", "--path-format=absolute", "--git-path", name).removesuffix("\n")


def ask_work_tree(
    folder: Path, environment: Mapping[str, str], *arguments: str, stdin: str = "", out: IO[bytes] | None = None
) -> str:
    """Returns what git answers, unless that goes to `out`. Raises UserError."""
    try:
        return run_git(folder, *arguments, timeout_s=GIT_S_MAX, stdin=stdin, out=out, environment=environment)
    except GitFailed as error:
        raise UserError(f"git cannot tell what lies in {folder}: {error}", "try `git status` there") from None
