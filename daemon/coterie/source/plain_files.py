"""Adds the files of a recorded tree to its tar file, out of git's own objects: those lie together, as files do not."""

import os
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

from coterie.source.history import LARGE_FILES
from coterie.source.unpacking import stays_inside
from coterie.source.work_tree import BYTES_MAX, FILES_MAX, WorkTree, ask_work_tree, refuse_bytes, refuse_files

_SYMLINK: Final = "120000"
_EXECUTABLE: Final = "100755"
_MODULE: Final = "160000"
_CONVERTED: Final = (LARGE_FILES, ":(attr:eol=crlf)")
"""The files that git writes otherwise than it keeps them."""


class _File(NamedTuple):
    """A file or symlink by its path in the outermost tree; `disk` is where it lies, if git has it otherwise."""

    name: str
    mode: str
    id: str
    disk: Path | None


def add_plain_files(out: Path, tree: WorkTree, environment: Mapping[str, str]) -> None:
    """Adds all files of the tree, and symlinks that stay inside, as `pack_source` would. Raises UserError.

    `environment` lets git see the objects.
    """
    files = sorted(_files(tree, environment, ""), key=lambda file: os.fsencode(file.name))
    if len(files) > FILES_MAX:
        raise refuse_files(tree.folder, FILES_MAX, [file.name for file in files])
    sizes: dict[str, int] = {}
    with TemporaryFile(dir=out.parent) as blobs, tarfile.open(out, "a", format=tarfile.PAX_FORMAT) as archive:
        wanted = "".join(f"{file.id}\n" for file in files)
        ask_work_tree(tree.folder, environment, "cat-file", "--batch", "--buffer", stdin=wanted, out=blobs)
        blobs.seek(0)
        for file in files:
            size = int(blobs.readline().split()[2])
            end = blobs.tell() + size + 1
            sizes[file.name] = _add(archive, file, size, blobs)
            blobs.seek(end)
    if sum(sizes.values()) > BYTES_MAX:
        raise refuse_bytes(tree.folder, BYTES_MAX, sizes)


def _files(tree: WorkTree, environment: Mapping[str, str], within: str) -> Iterator[_File]:
    converted = {*ask_work_tree(tree.folder, environment, "ls-files", "-z", *_CONVERTED).split("\0")}
    number = 0
    for entry in ask_work_tree(tree.folder, environment, "ls-tree", "-r", "-z", tree.files).split("\0")[:-1]:
        facts, _, name = entry.partition("\t")
        mode, _, id_ = facts.split()
        if mode != _MODULE:
            disk = tree.folder / name
            yield _File(within + name, mode, id_, disk if name in converted and disk.is_file() else None)
            continue
        if module := tree.modules.get(number):
            yield from _files(module, environment, f"{within}{name}/")
        number += 1


def _add(archive: tarfile.TarFile, file: _File, size: int, blobs: IO[bytes]) -> int:
    """Adds a file, whose content is next in `blobs`, and returns its size."""
    info = tarfile.TarInfo(file.name)
    if file.mode == _SYMLINK:
        info.type, info.linkname, info.mode = tarfile.SYMTYPE, os.fsdecode(blobs.read(size)), 0o777
        if stays_inside(file.name, info.linkname):
            archive.addfile(info)
        return 0
    info.mode = 0o755 if file.mode == _EXECUTABLE else 0o644
    if file.disk is None:
        info.size = size
        archive.addfile(info, blobs)
        return size
    with file.disk.open("rb") as content:
        info.size = os.fstat(content.fileno()).st_size
        archive.addfile(info, content)
    return info.size
