"""Tells which paths outside the project are the job's own, so that what a try writes there ends with the job."""

import os
import re
from functools import cache
from typing import Final, NamedTuple

from coterie.sandbox.hosted_paths import SYSTEM_TMP_NAME

_SYSTEM_DIRS: Final = ("/usr", "/etc")
"""They stay writable, so that a job can install programs."""
PRIVATE_PREFIX: Final = r"(?:/var/tmp|/tmp|/usr|/etc)/"
"""A regular expression for the start of each path that can be private."""


class _Mount(NamedTuple):
    directory: str
    """Of its file system."""
    type: str


@cache
def _read_mounts() -> dict[str, _Mount]:
    """See proc_pid_mountinfo(5)."""
    with open("/proc/self/mountinfo", errors="surrogateescape") as lines:
        rows = [line.split(" ") for line in lines]
    return {_unescape(row[4]): _Mount(row[3], row[row.index("-") + 1]) for row in rows}


def _unescape(path: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), path)


def _is_private_tmp(mount_point: str) -> bool:
    mount = _read_mounts().get(mount_point)
    return mount is not None and os.path.basename(mount.directory) == SYSTEM_TMP_NAME


def has_own_mounts() -> bool:
    """The sandbox gives a job its own /tmp exactly then."""
    return _is_private_tmp("/tmp")


def is_private(path: str) -> bool:
    """A volume can be mounted below a private directory, and is not private."""
    if not has_own_mounts() or not re.match(PRIVATE_PREFIX, path):
        return False
    mounts = _read_mounts()
    while path not in mounts and path != "/":
        path = os.path.dirname(path)
    return _is_private_tmp(path) or path in _SYSTEM_DIRS or mounts[path].type == "overlay"
