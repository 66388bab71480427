"""Packs source trees into reproducible tar files. `extraction.py` reads them."""

import os
import stat
import tarfile
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, Literal

from coterie.source.attributes import Attributes
from coterie.source.caches import is_cache
from coterie.source.data_directories import DataDirectories
from coterie.source.extraction import stays_inside
from coterie.source.git.committed_files import CommittedFiles
from coterie.source.git.git_command import query_git, run_git_if_repository
from coterie.source.history import append_history, get_origin_url, is_small
from coterie.source.plain_files import add_large_files, add_plain_files
from coterie.source.tar_entries import add_file
from coterie.source.value_files import EXCLUSION_REASON, find_value_files
from coterie.source.work_tree import (
    BYTES_MAX,
    FILES_MAX,
    SUBMODULE_DEPTH_MAX,
    build_file_count_error,
    build_size_error,
)
from coterie_protocols.errors import UserError

Mode = Literal["w", "a"]
_NO_MODES: Final[Mapping[str, int]] = {}
_VENV_MARKER: Final = "pyvenv.cfg"
"""The file at the root of every Python virtual environment."""
_ENTRY_OVERHEAD_BYTES: Final = 5 * tarfile.BLOCKSIZE
"""Covers the two headers of a file with a long name, and their padding."""


@dataclass(frozen=True, slots=True)
class PackResult:
    """A summary of a tar file. `skipped` lists symlinks that escape the tree, special files and unreadable files."""

    names: frozenset[str]
    bytes: int
    skipped: tuple[str, ...]
    attributes: Mapping[str, Attributes]


def pack_for_run(
    root: Path,
    out: Path,
    workflows: Collection[str],
    for_others: bool,
    value_files: Collection[Path] = (),
    *,
    event: str = "",
) -> tuple[str, ...]:
    """Write the tree at `root` and its git history to the new tar file `out`, and return the skipped paths.

    `workflows` has the texts of the run's workflows. Content that git has is normally stored only in the git pack. If
    `for_others` is true, or if actions are referenced as `$/path`, that content is also stored as plain files, which
    a machine without git can read. `value_files` and the default files of secrets and variables are included only as
    they were committed. Raise UserError on failure.
    """
    from coterie.source.requirements import find_requirements  # lazy: `coterie exec` parses no workflow

    required, has_remote = find_requirements(root, workflows, event), bool(get_origin_url(root))
    # Without a remote, steps can fetch only what is packed. A named ref may exist only in this clone.
    depth = required.choose_depth(has_remote and not required.names_ref)
    depth = depth if has_remote or not is_small(root) else 0
    append = partial(
        append_history, out, root, depth, value_files=find_value_files(root, value_files), tags=required.tags
    )
    if for_others or required.plain_files:
        history = append(add_extra=add_plain_files)
    else:
        history = append(add_extra=add_large_files) if required.lfs_files else append()
    if history is None or not history.has_files:
        return pack_source(root, out, mode="a", value_files=value_files).skipped
    return history.skipped


def _read_index_modes(root: Path) -> dict[str, int]:
    """Return the modes of tracked files if the file system does not store modes, and otherwise an empty dict."""
    if query_git(root, "config", "--type=bool", "core.fileMode") != "false":
        return {}
    entries = (
        entry.partition("\t") for entry in (run_git_if_repository(root, "ls-files", "--stage", "-z") or "").split("\0")
    )
    return {name: 0o755 if metadata.startswith("100755") else 0o644 for metadata, _, name in entries}


def pack_source(
    root: Path,
    out: Path,
    files_max: int = FILES_MAX,
    bytes_max: int = BYTES_MAX,
    mode: Mode = "w",
    value_files: Collection[Path] = (),
    selected: Collection[str] | None = None,
    requested: Collection[str] = (),
    followed: Collection[str] = (),
) -> PackResult:
    """Write or append the tree at `root`, without `.git`, to the tar file `out`.

    In a git work tree, include the current content of tracked files and of untracked files that are not ignored. Omit
    `value_files` and the default files of secrets and variables, unless they are committed and unchanged. Raise
    UserError if the tree is too large. `selected` replaces the list of its files. The user has asked for the
    `requested` ones by name, so they are not omitted. The `followed` links are stored as their targets.
    """
    names = set(list_source_files(root) if selected is None else selected)
    private = names.intersection(find_value_files(root, value_files, names)).difference(requested)
    committed = CommittedFiles()
    excluded = sorted(name for name in private if not committed.contains(root / name))
    names.difference_update(excluded)
    result = _pack(root, iter(names), out, files_max, bytes_max, mode, _read_index_modes(root), followed)
    return replace(result, skipped=(*result.skipped, *(f"{name}: {EXCLUSION_REASON}" for name in excluded)))


def pack_directory(
    root: Path, out: Path, files_max: int = FILES_MAX, bytes_max: int = BYTES_MAX, mode: Mode = "w"
) -> PackResult:
    """Pack all files under `root`, including those that git ignores."""
    return _pack(root, _list_all_files(root), out, files_max, bytes_max, mode)


def pack_files(root: Path, names: Collection[str], out: Path) -> tuple[frozenset[str], tuple[str, ...]]:
    """Pack the named files under `root`. Return the names that were packed, and the skipped paths."""
    result = _pack(root, iter(names), out, FILES_MAX, BYTES_MAX, "w", _read_index_modes(root))
    return result.names, result.skipped


def fits_in_source(root: Path, names: Collection[str], bytes_max: int) -> bool:
    """Return whether the tar file of these files is within the limits."""
    if len(names) > FILES_MAX:
        return False
    size_bytes = tarfile.RECORDSIZE
    for name in names:
        with suppress(FileNotFoundError, PermissionError):  # packing skips these
            size_bytes += os.lstat(f"{root}/{name}").st_size + len(os.fsencode(name)) + _ENTRY_OVERHEAD_BYTES
    return size_bytes <= bytes_max


def _pack(
    root: Path,
    unsorted: Iterator[str],
    out: Path,
    files_max: int,
    bytes_max: int,
    mode: Mode,
    modes: Mapping[str, int] = _NO_MODES,
    followed: Collection[str] = (),
) -> PackResult:
    names = sorted(unsorted, key=os.fsencode)
    if len(names) > files_max:
        raise build_file_count_error(root, files_max, names)
    skipped: list[str] = []
    sizes: dict[str, int] = {}
    attributes: dict[str, Attributes] = {}
    total = 0
    with tarfile.open(out, mode, format=tarfile.PAX_FORMAT) as tar:
        for name in names:
            try:
                status = os.stat(f"{root}/{name}", follow_symlinks=name in followed)
                info = _build_tar_info(root, name, status)
            except PermissionError as error:
                skipped.append(f"{name}: {error.strerror}")
                continue
            except FileNotFoundError:
                continue  # deleted since it was listed, such as an editor's swap file or a build product
            if info is None:
                skipped.append(name)
                continue
            if name not in followed:
                info.mode = modes.get(name, info.mode)
            sizes[name] = info.size
            total += info.size
            if total > bytes_max:
                raise build_size_error(root, bytes_max, sizes)
            try:
                _add(tar, info, f"{root}/{name}")
                attributes[name] = Attributes(stat.S_IFMT(status.st_mode) | info.mode, status.st_mtime_ns)
            except PermissionError as error:
                skipped.append(f"{name}: {error.strerror}")
            except FileNotFoundError:
                total -= sizes.pop(name)
    return PackResult(frozenset(attributes), total, tuple(skipped), attributes)


def _add(tar: tarfile.TarFile, info: tarfile.TarInfo, path: str) -> None:
    if not info.isreg():
        tar.addfile(info)
        return
    with open(path, "rb", buffering=0) as file:
        # A file that shrank after its size was read would corrupt all later entries.
        try:
            add_file(tar, info, file)
        except OSError as error:
            raise UserError(f"{path} changed while it was being packed: {error}", "submit again") from None


def list_source_files(root: Path) -> Iterator[str]:
    """Yield the paths of a source tree's files. Skip data directories and the files that their repository ignores.

    Outside git, yield the directory of a Python virtual environment but not its files, because a virtual environment
    cannot be relocated.
    """
    if run_git_if_repository(root, "rev-parse", "--is-inside-work-tree") is not None:
        names = _list_git_files(root, "", SUBMODULE_DEPTH_MAX)
    else:
        names = _list_all_files(root, is_source=True)
    data_dirs = DataDirectories(root)
    yield from (name for name in names if not data_dirs.contains(name))


def list_tracked_files(root: Path, names: Collection[str]) -> set[str]:
    """Return those of `names` that are tracked by the innermost repository that contains them."""
    directories = {Path(name) for name in set(map(os.path.dirname, names))}
    tracked: set[str] = set()
    for directory in directories.union(*(directory.parents for directory in directories)):
        if is_clone(str(root / directory)):
            prefix = "".join(f"{part}/" for part in directory.parts)
            listing = run_git_if_repository(root / directory, "ls-files", "-z") or ""
            tracked.update(prefix + name for name in listing.split("\0"))
    return tracked.intersection(names)


def _list_all_files(root: Path, is_source: bool = False) -> Iterator[str]:
    """If the directory `is_source`, leave out caches and virtual environments, and let git list the clones in it."""
    unlisted_dirs: list[str] = []  # yielded in place of their content
    for directory, subdirectories, files in os.walk(
        root, onerror=lambda error: unlisted_dirs.append(str(error.filename))
    ):
        subdirectories[:] = [name for name in subdirectories if name != ".git"]
        if is_source and directory != str(root) and is_cache(directory):
            subdirectories.clear()
            continue
        if is_source and directory != str(root) and _VENV_MARKER in files:
            unlisted_dirs.append(directory)
            subdirectories.clear()
            continue
        relative = Path(directory).relative_to(root).as_posix()
        prefix = "" if relative == "." else f"{relative}/"
        if is_source and is_clone(directory):
            yield from _list_git_files(Path(directory), prefix, SUBMODULE_DEPTH_MAX)
            subdirectories.clear()
            continue
        links = [name for name in subdirectories if (Path(directory) / name).is_symlink()]
        yield from (prefix + name for name in (*files, *links))
    yield from (Path(directory).relative_to(root).as_posix() for directory in unlisted_dirs)


def is_clone(directory: str) -> bool:
    """In a submodule or an additional work tree, `.git` is a file."""
    return os.path.isfile(f"{directory}/.git") or os.path.exists(f"{directory}/.git/HEAD")


def _list_git_files(root: Path, prefix: str, depth: int) -> Iterator[str]:
    """Yield the paths under `root`, recursing into submodules, which git lists as directories."""
    output = run_git_if_repository(root, "ls-files", "-co", "--exclude-standard", "-z")
    for name in dict.fromkeys(entry.rstrip("/") for entry in (output or "").split("\0")):
        path = f"{root}/{name}"  # a Path would cost more than the system calls
        if not name or not os.path.lexists(path):
            continue
        if os.path.isdir(path) and not os.path.islink(path):
            if depth and os.path.exists(f"{path}/.git"):
                yield from _list_git_files(Path(path), f"{prefix}{name}/", depth - 1)
        else:
            yield prefix + name


def _build_tar_info(root: Path, name: str, status: os.stat_result) -> tarfile.TarInfo | None:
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
