"""Packs source trees into reproducible tar files. `extraction.py` reads them."""

import os
import stat
import tarfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from coterie.source.git.git_command import ask_git, git_or_none
from coterie.source.history import LARGE_FILES, append_history, do_fetch, wants_all, workflow_texts
from coterie.source.plain_files import add_plain_files
from coterie.source.unpacking import stays_inside
from coterie.source.work_tree import BYTES_MAX, FILES_MAX, MODULES_DEEP_MAX, refuse_bytes, refuse_files
from coterie_protocols.errors import UserError

Mode = Literal["w", "a"]
_NONE: Final[Mapping[str, int]] = {}
_ENVIRONMENT: Final = "pyvenv.cfg"
"""The file at the root of every Python virtual environment."""


@dataclass(frozen=True, slots=True)
class Packed:
    """A summary of a tar file. `skipped` lists symlinks that escape the tree, special files and unreadable files."""

    files: int
    bytes: int
    left_out: tuple[str, ...]


def pack_for_run(root: Path, out: Path, workflows: str, for_others: bool) -> tuple[str, ...]:
    """Write the tree at `root` and its git history to the new tar file `out`, and return the skipped paths.

    `workflows` is the source of the run's workflows. Content that git has is normally stored only in the git pack. With
    `for_others`, or if actions are referenced as `$/path`, it is also stored as plain files, the only form that older
    releases read. Raise UserError on failure.
    """
    sources = [*workflow_texts(root, workflows)]
    steps_fetch = do_fetch(sources)
    full_history = steps_fetch or wants_all(sources)
    if for_others or _names_own_actions(root, workflows):
        history = append_history(out, root, full_history, more=add_plain_files, steps_fetch=steps_fetch)
    else:
        history = append_history(out, root, full_history, steps_fetch=steps_fetch)
        if history and history.has_files and "lfs" in workflows:
            lfs_files = git_or_none(root, "ls-files", "-z", LARGE_FILES) or ""
            _pack(
                root,
                (name for name in lfs_files.split("\0") if (root / name).is_file()),
                out,
                FILES_MAX,
                BYTES_MAX,
                "a",
            )
    if history is None or not history.has_files:
        return pack_source(root, out, mode="a").left_out
    return history.left_out


def _modes_in_index(root: Path) -> dict[str, int]:
    """Return the modes of tracked files if the file system does not store modes, and otherwise an empty dict."""
    if ask_git(root, "config", "--type=bool", "core.fileMode") != "false":
        return {}
    entries = (entry.partition("\t") for entry in (git_or_none(root, "ls-files", "--stage", "-z") or "").split("\0"))
    return {name: 0o755 if metadata.startswith("100755") else 0o644 for metadata, _, name in entries}


def _names_own_actions(root: Path, workflows: str) -> bool:
    """Return whether a workflow, or a local action that it may use, references an action as `$/path`."""
    search = ("grep", "--untracked", "--files-with-matches", "--fixed-strings", "$/", "--", "*.yml", "*.yaml")
    return "$/" in workflows or ("./" in workflows and ask_git(root, *search) != "")


def pack_source(
    root: Path, out: Path, files_max: int = FILES_MAX, bytes_max: int = BYTES_MAX, mode: Mode = "w"
) -> Packed:
    """Write or append the tree at `root`, without `.git`, to the tar file `out`.

    In a git work tree, include the current content of tracked files and of untracked files that are not ignored. Raise
    UserError if the tree is too large.
    """
    return _pack(root, source_names(root), out, files_max, bytes_max, mode, _modes_in_index(root))


def pack_folder(
    root: Path, out: Path, files_max: int = FILES_MAX, bytes_max: int = BYTES_MAX, mode: Mode = "w"
) -> Packed:
    """Pack all files under `root`, including those that git ignores."""
    return _pack(root, _all_names(root), out, files_max, bytes_max, mode)


def _pack(
    root: Path,
    unsorted: Iterator[str],
    out: Path,
    files_max: int,
    bytes_max: int,
    mode: Mode,
    modes: Mapping[str, int] = _NONE,
) -> Packed:
    names = sorted(unsorted, key=os.fsencode)
    if len(names) > files_max:
        raise refuse_files(root, files_max, names)
    skipped: list[str] = []
    sizes: dict[str, int] = {}
    total = 0
    with tarfile.open(out, mode, format=tarfile.PAX_FORMAT) as tar:
        for name in names:
            try:
                info = _entry(root, name)
            except PermissionError as error:
                skipped.append(f"{name}: {error.strerror}")
                continue
            except FileNotFoundError:
                continue  # deleted since it was listed, such as an editor's swap file or a build product
            if info is None:
                skipped.append(name)
                continue
            info.mode = modes.get(name, info.mode)
            sizes[name] = info.size
            total += info.size
            if total > bytes_max:
                raise refuse_bytes(root, bytes_max, sizes)
            try:
                _add(tar, info, root / name)
            except PermissionError as error:
                skipped.append(f"{name}: {error.strerror}")
            except FileNotFoundError:
                total -= sizes.pop(name)
    return Packed(len(sizes), total, tuple(skipped))


def _add(tar: tarfile.TarFile, info: tarfile.TarInfo, path: Path) -> None:
    if not info.isreg():
        tar.addfile(info)
        return
    with path.open("rb") as file:
        # A file that shrank after its size was read would corrupt all later entries.
        try:
            tar.addfile(info, file)
        except OSError as error:
            raise UserError(f"{path} changed while it was being packed: {error}", "submit again") from None


def source_names(root: Path) -> Iterator[str]:
    """Yield the paths of a source tree's files. In a git work tree, skip ignored files.

    Outside git, a Python virtual environment yields only its directory, because it cannot be relocated.
    """
    if git_or_none(root, "rev-parse", "--is-inside-work-tree") is not None:
        yield from _git_names(root, "", MODULES_DEEP_MAX)
    else:
        yield from _all_names(root, environments=False)


def _all_names(root: Path, environments: bool = True) -> Iterator[str]:
    unlisted_dirs: list[str] = []  # yielded in place of their content
    for directory, subdirectories, files in os.walk(
        root, onerror=lambda error: unlisted_dirs.append(str(error.filename))
    ):
        subdirectories[:] = [name for name in subdirectories if name != ".git"]
        if not environments and directory != str(root) and _ENVIRONMENT in files:
            unlisted_dirs.append(directory)
            subdirectories.clear()
            continue
        relative = Path(directory).relative_to(root).as_posix()
        prefix = "" if relative == "." else f"{relative}/"
        links = [name for name in subdirectories if (Path(directory) / name).is_symlink()]
        yield from (prefix + name for name in (*files, *links))
    yield from (Path(directory).relative_to(root).as_posix() for directory in unlisted_dirs)


def _git_names(root: Path, prefix: str, depth: int) -> Iterator[str]:
    """Yield the paths under `root`, recursing into submodules, which git lists as directories."""
    output = git_or_none(root, "ls-files", "-co", "--exclude-standard", "-z")
    for name in dict.fromkeys(entry.rstrip("/") for entry in (output or "").split("\0")):
        path = root / name
        if not name or not os.path.lexists(path):
            continue
        if path.is_dir() and not path.is_symlink():
            if depth and (path / ".git").exists():
                yield from _git_names(path, f"{prefix}{name}/", depth - 1)
        else:
            yield prefix + name


def _entry(root: Path, name: str) -> tarfile.TarInfo | None:
    status = (root / name).lstat()
    info = tarfile.TarInfo(name)
    info.mode = stat.S_IMODE(status.st_mode) & 0o777
    if stat.S_ISREG(status.st_mode):
        info.size = status.st_size
        return info
    if not stat.S_ISLNK(status.st_mode):
        return None
    target = os.readlink(root / name)
    info.type, info.linkname, info.mode = tarfile.SYMTYPE, target, 0o777
    return info if stays_inside(name, target) else None
