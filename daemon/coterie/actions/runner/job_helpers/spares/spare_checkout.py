"""Speeds up a checkout with a spare copy of another commit.

Only the files and their index entries are moved. The repository is created as usual, so it has no other objects.
Source: gitformat-index(5), and Git's Documentation/technical/racy-git.txt.
"""

import hashlib
import os
import shutil
import struct
from pathlib import Path
from typing import Any, Final

from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.git.git_configuration import has_default_file_settings
from coterie.actions.runner.job_helpers.git.git_program import Git
from coterie.actions.runner.job_helpers.git.pack_index import derive_index
from coterie.actions.runner.job_helpers.spares.spare_files import SpareFiles, Unsuitable
from coterie.sandbox.untrusted_files import remove_tree
from coterie.system.directories import open_directory

REPOSITORY_DIR: Final = "repository"
_INDEX_START: Final = b"DIRC\0\0\0\2"
_STAT: Final = struct.Struct(">9I")
"""The start of an index entry: two times, the device, the inode, the mode and the owner."""
_NAME_OFFSET: Final = 62
_WORD: Final = 0xFFFFFFFF
_SPAN_NS_MAX: Final = 100_000_000


class SpareCheckout:
    """A spare for one checkout, which began at `started_ns` by the file system's clock. Raises Unsuitable."""

    def __init__(self, spare: dict[str, Any], started_ns: int) -> None:
        self._files = SpareFiles(**spare)
        self._attributes = self._files.read_manifest()["attributes"]
        self._repository = self._files.directory / REPOSITORY_DIR
        self._started_ns = started_ns

    def index_pack(self, pack: Path) -> bool:
        """Write the index of a pack, and return whether that was possible."""
        return derive_index(pack, Git(self._repository))

    def write_files(self, git: Git, files: str) -> bool:
        """Do what `submitted_source.write_files` does, or return False without a change."""
        if os.listdir(git.directory) != [".git"] or not has_default_file_settings(git):
            return False
        if list_attribute_files(git, files) != self._attributes:  # they can change how any file is written
            return False
        names = [name for name in os.listdir(self._repository) if name != ".git"]
        try:
            self._files.move({self._repository / name: git.directory / name for name in names})
        except (Unsuitable, OSError) as error:
            if os.listdir(git.directory) != [".git"]:
                raise
            log_line(f"The spare copy of the files is not used: {error}")
            return False
        log_line("Using a spare copy of the files.")
        shutil.copyfile(self._repository / ".git" / "index", git.directory / ".git" / "index")
        # A rename changes a file's ctime, and a container sees other owners.
        git.run("-c", "core.checkStat=minimal", "-c", "core.trustCtime=false", "read-tree", "--reset", "-u", files)
        git.run("read-tree", "-m", "-i", "HEAD")  # without -i, git would reject a moved file that differs from HEAD
        elapsed_ns = git.directory.stat().st_mtime_ns - self._started_ns
        set_times(git.directory, self._started_ns, max(0, min(elapsed_ns, _SPAN_NS_MAX)))
        return True

    def remove(self) -> None:
        """Remove what was not moved, so that steps do not find the other commit."""
        remove_tree(self._files.directory)


def list_attribute_files(git: Git, tree: str) -> list[str]:
    return [entry for entry in git.run("ls-tree", "-r", "-z", tree).split("\0") if entry.endswith(".gitattributes")]


def set_times(directory: Path, start_ns: int, span_ns: int = 0) -> None:
    """Set the modification times of all files of a checkout, and update its index so that git need not read them.

    Tools such as make must find them newer than whatever an earlier job built, and in the order in which git writes
    them, which is that of their paths. Early times are the best, because git distrusts the entries of files that were
    modified in the same second as the index.
    """
    top, paths = os.fsencode(directory) + b"/", list[bytes]()
    for parent, directories, files in os.walk(top):
        if parent == top:
            directories.remove(b".git")
        prefix = os.path.join(parent, b"")[len(top) :]
        links = [name for name in directories if os.path.islink(top + prefix + name)]
        paths += [prefix, *(prefix + name for name in (*files, *links))]  # a directory sorts just before its entries
    times: dict[bytes, int] = {}
    for number, path in enumerate(sorted(paths)):
        name = path.removesuffix(b"/")  # its directory changes at the same time
        times[name] = times[os.path.dirname(name)] = start_ns + span_ns * number // len(paths)
    del times[b""]
    statuses: dict[bytes, os.stat_result] = {}
    with open_directory(directory.resolve(), ()) as descriptor:
        for name, time_ns in times.items():
            os.utime(name, ns=(time_ns, time_ns), dir_fd=descriptor, follow_symlinks=False)
            statuses[name] = os.stat(name, dir_fd=descriptor, follow_symlinks=False)
    _update_index(directory / ".git" / "index", statuses)


def _update_index(file: Path, statuses: dict[bytes, os.stat_result]) -> None:
    data, offset = bytearray(file.read_bytes()), 12
    if not data.startswith(_INDEX_START):
        return  # git then compares the contents, which only takes longer
    for _ in range(int.from_bytes(data[8:12])):
        end = data.index(0, offset + _NAME_OFFSET)
        _, _, modified_s, _, _, _, mode, _, _ = _STAT.unpack_from(data, offset)
        if modified_s:  # the entry of a file with uncommitted changes has no times, and must not get any
            status = statuses[bytes(data[offset + _NAME_OFFSET : end])]
            times = (*divmod(status.st_ctime_ns, 10**9), *divmod(status.st_mtime_ns, 10**9))
            identity = (status.st_dev & _WORD, status.st_ino & _WORD, mode, status.st_uid, status.st_gid)
            _STAT.pack_into(data, offset, *times, *identity)
        offset += (end - offset + 8) & ~7
    data[-20:] = hashlib.sha1(data[:-20], usedforsecurity=False).digest()
    file.write_bytes(data)
