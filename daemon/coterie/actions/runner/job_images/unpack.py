"""A program that unpacks the layers of an image: `unpack ROOT BYTES_MAX SUBORDINATE_IDS LAYER...`.

It prints the disk usage. ROOT becomes its root directory before it reads a layer, so no name or link can lead outside.
Devices and extended attributes are left out. Source: opencontainers/image-spec, layer.md.
"""

import errno
import gzip
import os
import shutil
import sys
import tarfile
import zlib
from collections.abc import Iterator
from typing import Final

from coterie.sandbox.processes.masking import HOSTED_USER
from coterie.sandbox.processes.users import SubordinateIds, enter_root_namespace

ENTRIES_MAX: Final = 5_000_000
_ACCOUNTS_BYTES_MAX: Final = 2**20
_BLOCK_BYTES: Final = 4096
_WHITEOUT: Final = ".wh."
_OPAQUE: Final = ".wh..wh..opq"


class _Unpacker:
    def __init__(self, bytes_max: int) -> None:
        self.size_bytes = 0
        self._bytes_max = bytes_max
        self._entries = 0

    def apply(self, layer: tarfile.TarFile) -> None:
        own: set[str] = set()
        """The paths that this layer has written, with their parents. Whiteouts apply only to earlier layers."""
        for entry in _iter_entries(layer):
            self._count(entry)
            parent, name = os.path.split(_resolve(entry.name))
            if name == _OPAQUE:
                _remove_earlier(parent, own, keeps_top=True)
            elif name.startswith(_WHITEOUT):
                if (hidden := name.removeprefix(_WHITEOUT)) not in ("", ".", ".."):
                    _remove_earlier(os.path.join(parent, hidden), own)
            elif name and not entry.isdev():
                _create(path := os.path.join(parent, name), entry, layer)
                while path != "/" and path not in own:
                    own.add(path)
                    path = os.path.dirname(path)

    def _count(self, entry: tarfile.TarInfo) -> None:
        self._entries += 1
        self.size_bytes += (max(0, entry.size) // _BLOCK_BYTES + 1) * _BLOCK_BYTES
        if self._entries > ENTRIES_MAX:
            raise ValueError(f"it has more than {ENTRIES_MAX:,} files")
        if self.size_bytes > self._bytes_max:
            raise ValueError(f"it needs more than the {self._bytes_max:,} bytes of disk space that it may use")


def _iter_entries(layer: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    while (entry := layer.next()) is not None:
        yield entry
        layer.members.clear()  # type: ignore[attr-defined]  # the module would keep every header in memory


def _resolve(name: str) -> str:
    parent, last = os.path.split(os.path.normpath("/" + name.lstrip("/")))
    return os.path.join(os.path.realpath(parent), last)


def _is_directory(path: str) -> bool:
    return os.path.isdir(path) and not os.path.islink(path)


def _remove(path: str) -> None:
    if _is_directory(path):
        shutil.rmtree(path)
    elif os.path.lexists(path):
        os.unlink(path)


def _remove_earlier(path: str, own: set[str], keeps_top: bool = False) -> None:
    if path not in own and not keeps_top:
        _remove(path)
    elif _is_directory(path):
        for name in os.listdir(path):
            _remove_earlier(os.path.join(path, name), own)


def _create(path: str, entry: tarfile.TarInfo, layer: tarfile.TarFile) -> None:
    os.makedirs(os.path.dirname(path), exist_ok=True)
    if not (entry.isdir() and _is_directory(path)):
        _remove(path)
    if entry.islnk():
        os.link(_resolve(entry.linkname), path, follow_symlinks=False)
        return
    if entry.isdir():
        os.makedirs(path, exist_ok=True)
    elif entry.issym():
        os.symlink(entry.linkname, path)
    elif (content := layer.extractfile(entry)) is not None:
        with open(path, "xb") as file:
            shutil.copyfileobj(content, file, 2**20)
    try:
        os.lchown(path, entry.uid, entry.gid)
    except OSError as error:
        if error.errno != errno.EINVAL:  # jobs do not have that ID, so the file belongs to their root
            raise
    if not entry.issym():
        os.chmod(path, entry.mode & 0o7777)
    os.utime(path, (entry.mtime, entry.mtime), follow_symlinks=False)  # Python's and ccache's caches depend on it


def _read_accounts(path: str) -> list[list[bytes]]:
    if not os.path.isfile(path):
        return []
    with open(path, "rb") as file:
        rows = (line.split(b":") for line in file.read(_ACCOUNTS_BYTES_MAX).splitlines())
    return [row for row in rows if len(row) >= 4 and row[2].isdigit()]


def _give_files_to_job() -> None:
    """Give the files of the image's `runner`, and of its groups, to the job's user, who is root here."""
    account = next((row for row in _read_accounts("/etc/passwd") if row[0] == HOSTED_USER), None)
    if account is None:
        return
    groups = {int(row[2]) for row in _read_accounts("/etc/group") if HOSTED_USER in row[3].split(b",")}
    groups.add(int(account[3]))
    for parent, directories, files in os.walk("/"):
        for name in (*directories, *files):
            path = os.path.join(parent, name)
            status = os.lstat(path)
            user = 0 if status.st_uid == int(account[2]) else status.st_uid
            group = 0 if status.st_gid in groups else status.st_gid
            if (user, group) != (status.st_uid, status.st_gid):
                os.lchown(path, user, group)


def _unpack(root: str, bytes_max: int, subordinate: SubordinateIds, files: list[str]) -> int:
    descriptors = [os.open(file, os.O_RDONLY) for file in files]
    os.umask(0o022)
    enter_root_namespace(subordinate)
    sys.meta_path.clear()  # an import would now execute the image's code
    os.chroot(root)
    os.chdir("/")
    unpacker = _Unpacker(bytes_max)
    for descriptor in descriptors:
        with open(descriptor, "rb") as file, gzip.open(file) as content, tarfile.open(None, "r|", content) as layer:
            unpacker.apply(layer)
    _give_files_to_job()
    return unpacker.size_bytes


def main() -> None:
    root, bytes_max, subordinate, *files = sys.argv[1:]
    try:
        sys.stdout.write(str(_unpack(root, int(bytes_max), tuple(map(int, subordinate.split())), files)))
    except (OSError, ValueError, OverflowError, EOFError, RecursionError, tarfile.TarError, zlib.error) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
