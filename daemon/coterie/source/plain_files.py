"""Adds a recorded tree's files to its tar file.

The files are read from git's object store, which has better locality than the work tree.
"""

import os
import tarfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

from coterie.source.extraction import stays_inside
from coterie.source.history import LFS_PATHSPEC
from coterie.source.work_tree import (
    BYTES_MAX,
    FILES_MAX,
    WorkTree,
    build_file_count_error,
    build_size_error,
    query_work_tree,
)

_SYMLINK: Final = "120000"
_EXECUTABLE: Final = "100755"
_GITLINK: Final = "160000"
_CONVERTED_PATHSPECS: Final = (LFS_PATHSPEC, ":(attr:eol=crlf)")
"""Pathspecs for files whose content in the work tree differs from the stored blob."""


class _File(NamedTuple):
    """A file or symlink, named by its path in the top-level tree.

    `disk_path` is set if the content on disk differs from git's blob.
    """

    name: str
    mode: str
    id: str
    disk_path: Path | None


def add_plain_files(out: Path, tree: WorkTree, environment: Mapping[str, str]) -> None:
    """Add the tree's files, and the symlinks that stay inside it, as `pack_source` would. Raise UserError on failure.

    `environment` lets git find the objects.
    """
    _add_files(out, tree, environment, _list_files(tree, environment, _CONVERTED_PATHSPECS))


def add_large_files(out: Path, tree: WorkTree, environment: Mapping[str, str]) -> None:
    """Like `add_plain_files`, but add only the Git LFS files, for which git has only pointers."""
    _add_files(
        out, tree, environment, (file for file in _list_files(tree, environment, (LFS_PATHSPEC,)) if file.disk_path)
    )


def _add_files(out: Path, tree: WorkTree, environment: Mapping[str, str], unsorted: Iterable[_File]) -> None:
    files = sorted(unsorted, key=lambda file: os.fsencode(file.name))
    if len(files) > FILES_MAX:
        raise build_file_count_error(tree.directory, FILES_MAX, [file.name for file in files])
    sizes = {file.name: file.disk_path.lstat().st_size for file in files if file.disk_path}
    _check_size(tree, sizes)  # before copying, because Git LFS files can fill the disk
    with TemporaryFile(dir=out.parent) as blobs, tarfile.open(out, "a", format=tarfile.PAX_FORMAT) as archive:
        object_ids = "".join(f"{file.id}\n" for file in files)
        query_work_tree(tree.directory, environment, "cat-file", "--batch", "--buffer", stdin=object_ids, out=blobs)
        blobs.seek(0)
        for file in files:
            size = int(blobs.readline().split()[2])
            end = blobs.tell() + size + 1
            sizes[file.name] = _add(archive, file, size, blobs)
            blobs.seek(end)
    _check_size(tree, sizes)


def _check_size(tree: WorkTree, sizes: Mapping[str, int]) -> None:
    if sum(sizes.values()) > BYTES_MAX:
        raise build_size_error(tree.directory, BYTES_MAX, sizes)


def _list_files(
    tree: WorkTree, environment: Mapping[str, str], pathspecs: Sequence[str], prefix: str = ""
) -> Iterator[_File]:
    """Yield the files of a tree and its submodules. Those that match `pathspecs` are to be read from disk."""
    listing = ("ls-files", "--cached", "--others", "--exclude-standard", "-z", *pathspecs)
    converted = {*query_work_tree(tree.directory, environment, *listing).split("\0")}
    converted -= tree.value_files
    number = 0
    for entry in query_work_tree(tree.directory, environment, "ls-tree", "-r", "-z", tree.files).split("\0")[:-1]:
        metadata, _, name = entry.partition("\t")
        mode, _, id_ = metadata.split()
        if mode != _GITLINK:
            disk_path = tree.directory / name
            is_on_disk = name in converted and disk_path.is_file() and os.access(disk_path, os.R_OK)
            yield _File(prefix + name, mode, id_, disk_path if is_on_disk else None)
            continue
        if module := tree.modules.get(number):
            yield from _list_files(module, environment, pathspecs, f"{prefix}{name}/")
        number += 1


def _add(archive: tarfile.TarFile, file: _File, size: int, blobs: IO[bytes]) -> int:
    """Add a file whose content is at the current position of `blobs`, and return its size."""
    info = tarfile.TarInfo(file.name)
    if file.mode == _SYMLINK:
        info.type, info.linkname, info.mode = tarfile.SYMTYPE, os.fsdecode(blobs.read(size)), 0o777
        if stays_inside(file.name, info.linkname):
            archive.addfile(info)
        return 0
    info.mode = 0o755 if file.mode == _EXECUTABLE else 0o644
    if file.disk_path is None:
        info.size = size
        archive.addfile(info, blobs)
        return size
    with file.disk_path.open("rb") as content:
        info.size = os.fstat(content.fileno()).st_size
        archive.addfile(info, content)
    return info.size
