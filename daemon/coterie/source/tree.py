"""Packs source trees into reproducible tar files. `extraction.py` reads them."""

import os
import stat
import tarfile
from collections.abc import Collection, Container, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from pathlib import Path
from typing import Final, Literal

from coterie.source.attributes import Attributes
from coterie.source.extraction import stays_inside
from coterie.source.git.git_command import query_git, run_git_if_repository
from coterie.source.history import append_history, get_origin_url, is_small
from coterie.source.listing import list_below
from coterie.source.outgoing import Outgoing
from coterie.source.plain_files import add_large_files, add_plain_files
from coterie.source.tar_entries import add_file
from coterie.source.value_files import find_value_files
from coterie.source.work_tree import (
    BYTES_MAX,
    FILES_MAX,
    build_file_count_error,
    build_size_error,
)
from coterie_protocols.errors import UserError

Mode = Literal["w", "a"]
_NO_MODES: Final[Mapping[str, int]] = {}
_NO_SUBSTITUTES: Final[Mapping[str, str]] = {}
_ENTRY_OVERHEAD_BYTES: Final = 5 * tarfile.BLOCKSIZE
"""Covers the two headers of a file with a long name, and their padding."""


@dataclass(frozen=True, slots=True)
class PackResult:
    """A summary of a tar file. `skipped` lists symlinks that escape the tree, special files and unreadable files."""

    names: frozenset[str]
    bytes: int
    skipped: tuple[str, ...]
    attributes: Mapping[str, Attributes]
    end: int
    """The offset after the last entry."""
    large: Mapping[str, str]
    """The paths of the `names` that have no entry, because they travel as blobs."""


@dataclass(frozen=True, slots=True)
class LargeFileRule:
    """Files above `bytes_max` stay out of a tar file. They count toward its limit unless they are `exempt`."""

    bytes_max: float = inf
    exempt: Container[str] = ()

    def count(self, name: str, size: int) -> int:
        return 0 if size > self.bytes_max and name in self.exempt else size


NO_LARGE_FILES: Final = LargeFileRule()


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
    a machine without git can read. `value_files` are those from which secrets and variables were read. Raise UserError
    on failure.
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
) -> PackResult:
    """Write or append the current content of the source tree at `root` to the tar file `out`.

    `value_files` are those from which secrets and variables were read. Raise UserError if the tree is too large.
    """
    outgoing = Outgoing(root, secret_files=value_files)
    names = outgoing.withhold_credentials(outgoing.sources)
    result = _pack(root, names, out, files_max, bytes_max, mode, _read_index_modes(root))
    return replace(result, skipped=(*result.skipped, *outgoing.describe_withheld()))


def pack_directory(
    root: Path, out: Path, files_max: int = FILES_MAX, bytes_max: int = BYTES_MAX, mode: Mode = "w"
) -> PackResult:
    """Pack all files under `root`, including those that git ignores."""
    names = (name for name, is_directory in list_below(root) if not is_directory)
    return _pack(root, names, out, files_max, bytes_max, mode)


def pack_files(
    root: Path,
    names: Iterable[str],
    out: Path,
    bytes_max: int = BYTES_MAX,
    followed: Collection[str] = (),
    substitutes: Mapping[str, str] = _NO_SUBSTITUTES,
    rule: LargeFileRule = NO_LARGE_FILES,
) -> PackResult:
    """Pack the named files under `root`. Raise UserError if they are too large.

    The `followed` links are stored as their targets. `substitutes` has other paths from which to read some names.
    """
    return _pack(root, names, out, FILES_MAX, bytes_max, "w", _read_index_modes(root), followed, substitutes, rule)


def fits_in_source(root: Path, names: Collection[str], bytes_max: int, rule: LargeFileRule) -> bool:
    """Return whether the tar file of these files is within the limits."""
    if len(names) > FILES_MAX:
        return False
    size_bytes = tarfile.RECORDSIZE
    for name in names:
        with suppress(FileNotFoundError, PermissionError):  # packing skips these
            size_bytes += rule.count(name, os.lstat(f"{root}/{name}").st_size)
            size_bytes += len(os.fsencode(name)) + _ENTRY_OVERHEAD_BYTES
    return size_bytes <= bytes_max


def _pack(
    root: Path,
    unsorted: Iterable[str],
    out: Path,
    files_max: int,
    bytes_max: int,
    mode: Mode,
    modes: Mapping[str, int] = _NO_MODES,
    followed: Collection[str] = (),
    substitutes: Mapping[str, str] = _NO_SUBSTITUTES,
    rule: LargeFileRule = NO_LARGE_FILES,
) -> PackResult:
    names = sorted(unsorted, key=os.fsencode)
    if len(names) > files_max:
        raise build_file_count_error(root, files_max, names)
    skipped: list[str] = []
    sizes: dict[str, int] = {}
    attributes: dict[str, Attributes] = {}
    large: dict[str, str] = {}
    total = 0
    with tarfile.open(out, mode, format=tarfile.PAX_FORMAT) as tar:
        for name in names:
            path = substitutes.get(name) or f"{root}/{name}"
            try:
                status = os.stat(path, follow_symlinks=name in followed)
                info = _build_tar_info(path, name, status)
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
            sizes[name] = rule.count(name, info.size)
            total += sizes[name]
            if total > bytes_max:
                raise build_size_error(root, bytes_max, sizes)
            try:
                if info.size > rule.bytes_max:
                    open(path, "rb").close()  # an unreadable file is skipped
                    large[name] = path
                else:
                    _add(tar, info, path)
                attributes[name] = Attributes(stat.S_IFMT(status.st_mode) | info.mode, status.st_mtime_ns)
            except PermissionError as error:
                skipped.append(f"{name}: {error.strerror}")
            except FileNotFoundError:
                total -= sizes.pop(name)
        end = tar.offset
    return PackResult(frozenset(attributes), total, tuple(skipped), attributes, end, large)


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


def _build_tar_info(path: str, name: str, status: os.stat_result) -> tarfile.TarInfo | None:
    info = tarfile.TarInfo(name)
    info.mode = stat.S_IMODE(status.st_mode) & 0o777
    if stat.S_ISREG(status.st_mode):
        info.size = status.st_size
        return info
    if not stat.S_ISLNK(status.st_mode):
        return None
    target = os.readlink(path)
    info.type, info.linkname, info.mode = tarfile.SYMTYPE, target, 0o777
    return info if stays_inside(name, target) else None
