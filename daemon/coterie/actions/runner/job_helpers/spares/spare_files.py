"""Moves the files of a spare copy into place, if the result is the same as if this process had written them."""

import json
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, Final

MANIFEST: Final = "manifest.json"
_UMASK: Final = 0o022
"""The umask in every sandbox, and so during the preparation."""


class Unsuitable(Exception):
    """A spare cannot be used. The message says why, for the job's log."""


class SpareFiles:
    """A spare in the job's exchange directory.

    A rename cannot cross mounts. `mounts` therefore pairs the job's directories with their paths in the mount of the
    job's root, which also contains the spare.
    """

    def __init__(self, directory: str, mounts: list[list[str]]) -> None:
        self.directory = Path(directory)
        self._mounts = mounts
        self._locate = cache(self._locate_directory)

    def read_manifest(self) -> dict[str, Any]:
        """Return what the preparation recorded. Raise Unsuitable if this process would create other files."""
        status, umask = self.directory.lstat(), os.umask(_UMASK)
        os.umask(umask)
        if (status.st_uid, status.st_gid, umask) != (os.geteuid(), os.getegid(), _UMASK):
            raise Unsuitable("the job has another user or umask")
        manifest: dict[str, Any] = json.loads((self.directory / MANIFEST).read_bytes())
        return manifest

    def move(self, destinations: dict[Path, Path]) -> None:
        """Move files and directories, merging directories and replacing files as tar does.

        Raise Unsuitable before anything has been moved, or OSError.
        """
        for step in [step for source, dest in destinations.items() for step in self._plan(source, dest)]:
            step()

    def _plan(self, source: Path, dest: Path) -> Iterator[Callable[[], None]]:
        status, exists = source.lstat(), os.path.lexists(dest)
        is_directory = stat.S_ISDIR(status.st_mode)
        if is_directory and not os.access(source, os.R_OK | os.W_OK | os.X_OK):
            raise Unsuitable(f"{dest} is a read-only directory")
        if exists and stat.S_ISDIR(dest.lstat().st_mode) != is_directory:
            raise Unsuitable(f"{dest} exists and has another type")
        if exists and is_directory:
            for name in os.listdir(source):
                yield from self._plan(source / name, dest / name)
            yield partial(_copy_attributes, status, dest)
        else:
            yield partial(_rename, source, self._locate(dest.parent) / dest.name)

    def _locate_directory(self, directory: Path) -> Path:
        """Return the path of a directory, which need not exist, in the mount that has the spare."""
        if not os.path.lexists(directory):
            return self._locate(directory.parent) / directory.name
        real = Path(os.path.realpath(directory))
        paths = (Path(new) / real.relative_to(old) for old, new in self._mounts if real.is_relative_to(old))
        path = next(paths, None)
        if path is None or not path.samefile(real) or not os.access(real, os.W_OK | os.X_OK):
            raise Unsuitable(f"{directory} is read-only or on another mount")
        if real.stat().st_mode & stat.S_ISGID or _has_default_acl(real):
            raise Unsuitable(f"new files inherit a group or an ACL from {directory}")
        return path


def _has_default_acl(directory: Path) -> bool:
    with suppress(OSError):  # there is none, or the file system has no ACLs
        return bool(os.getxattr(directory, "system.posix_acl_default"))
    return False


def _rename(source: Path, dest: Path) -> None:
    dest.parent.mkdir(parents=True, exist_ok=True)
    source.rename(dest)


def _copy_attributes(status: os.stat_result, directory: Path) -> None:
    if os.geteuid() == 0:
        os.chown(directory, status.st_uid, status.st_gid)
    directory.chmod(stat.S_IMODE(status.st_mode))
    os.utime(directory, ns=(status.st_atime_ns, status.st_mtime_ns))
