"""Packs source trees as tar files: the same tree gives the same bytes. `unpacking.py` reads them."""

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
"""The file that each virtual environment of Python has at its top."""


@dataclass(frozen=True, slots=True)
class Packed:
    """The content of a tar file; `left_out` are symlinks that leave the tree, special files and unreadable ones."""

    files: int
    bytes: int
    left_out: tuple[str, ...]


def pack_for_run(root: Path, out: Path, workflows: str, for_others: bool) -> tuple[str, ...]:
    """Writes the tree at `root` and what git knows of it to the new tar file `out`, and returns what was left out.

    `workflows` are the texts of the run. What git has is packed once, as git has it; with `for_others` once more as
    plain files, which is all that members of older releases look for, and where actions are named `$/path`.
    Raises UserError.
    """
    texts = [*workflow_texts(root, workflows)]
    steps_fetch = do_fetch(texts)
    everything = steps_fetch or wants_all(texts)
    if for_others or _names_own_actions(root, workflows):
        added = append_history(out, root, everything, more=add_plain_files, steps_fetch=steps_fetch)
    else:
        added = append_history(out, root, everything, steps_fetch=steps_fetch)
        if added and added.has_files and "lfs" in workflows:
            large = git_or_none(root, "ls-files", "-z", LARGE_FILES) or ""
            _pack(root, (name for name in large.split("\0") if (root / name).is_file()), out, FILES_MAX, BYTES_MAX, "a")
    if added is None or not added.has_files:
        return pack_source(root, out, mode="a").left_out
    return added.left_out


def _modes_in_index(root: Path) -> dict[str, int]:
    """The modes of tracked files where the disk keeps none; empty elsewhere."""
    if ask_git(root, "config", "--type=bool", "core.fileMode") != "false":
        return {}
    entries = (entry.partition("\t") for entry in (git_or_none(root, "ls-files", "--stage", "-z") or "").split("\0"))
    return {name: 0o755 if facts.startswith("100755") else 0o644 for facts, _, name in entries}


def _names_own_actions(root: Path, workflows: str) -> bool:
    """Does a workflow use actions as `$/path`, or one of the tree's own actions?"""
    search = ("grep", "--untracked", "--files-with-matches", "--fixed-strings", "$/", "--", "*.yml", "*.yaml")
    return "$/" in workflows or ("./" in workflows and ask_git(root, *search) != "")


def pack_source(
    root: Path, out: Path, files_max: int = FILES_MAX, bytes_max: int = BYTES_MAX, mode: Mode = "w"
) -> Packed:
    """Writes the tree at `root` to the tar file `out`, or adds it there, without `.git`.

    In a git work tree: tracked files and untracked ones that are not ignored, as they are on disk now.
    Raises UserError if the tree is too large.
    """
    return _pack(root, source_names(root), out, files_max, bytes_max, mode, _modes_in_index(root))


def pack_folder(
    root: Path, out: Path, files_max: int = FILES_MAX, bytes_max: int = BYTES_MAX, mode: Mode = "w"
) -> Packed:
    """Packs all files that are there, whatever git would say of them."""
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
    left_out: list[str] = []
    sizes: dict[str, int] = {}
    total = 0
    with tarfile.open(out, mode, format=tarfile.PAX_FORMAT) as tar:
        for name in names:
            try:
                info = _entry(root, name)
            except PermissionError as error:
                left_out.append(f"{name}: {error.strerror}")
                continue
            except FileNotFoundError:
                continue  # it was there when the folder was listed: the draft of an editor, what a build removes
            if info is None:
                left_out.append(name)
                continue
            info.mode = modes.get(name, info.mode)
            sizes[name] = info.size
            total += info.size
            if total > bytes_max:
                raise refuse_bytes(root, bytes_max, sizes)
            try:
                _add(tar, info, root / name)
            except PermissionError as error:
                left_out.append(f"{name}: {error.strerror}")
            except FileNotFoundError:
                total -= sizes.pop(name)
    return Packed(len(sizes), total, tuple(left_out))


def _add(tar: tarfile.TarFile, info: tarfile.TarInfo, path: Path) -> None:
    if not info.isreg():
        tar.addfile(info)
        return
    with path.open("rb") as file:
        # A file that shrank since it was measured would shift all that follows.
        try:
            tar.addfile(info, file)
        except OSError as error:
            raise UserError(f"{path} changed while it was packed: {error}", "submit again") from None


def source_names(root: Path) -> Iterator[str]:
    """The files of a source tree by their names: in a git work tree those that git does not ignore, elsewhere all.

    But for virtual environments of Python, of which there is only the folder: they work where they were made.
    """
    if git_or_none(root, "rev-parse", "--is-inside-work-tree") is not None:
        yield from _git_names(root, "", MODULES_DEEP_MAX)
    else:
        yield from _all_names(root, environments=False)


def _all_names(root: Path, environments: bool = True) -> Iterator[str]:
    closed: list[str] = []  # their names stand for what is in them
    for folder, folders, files in os.walk(root, onerror=lambda error: closed.append(str(error.filename))):
        folders[:] = [name for name in folders if name != ".git"]
        if not environments and folder != str(root) and _ENVIRONMENT in files:
            closed.append(folder)
            folders.clear()
            continue
        here = Path(folder).relative_to(root).as_posix()
        prefix = "" if here == "." else f"{here}/"
        links = [name for name in folders if (Path(folder) / name).is_symlink()]
        yield from (prefix + name for name in (*files, *links))
    yield from (Path(folder).relative_to(root).as_posix() for folder in closed)


def _git_names(root: Path, prefix: str, depth: int) -> Iterator[str]:
    """Names below `root`; a submodule is a folder in git's list, and lists its own files."""
    listed = git_or_none(root, "ls-files", "-co", "--exclude-standard", "-z")
    for name in dict.fromkeys(each.rstrip("/") for each in (listed or "").split("\0")):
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
