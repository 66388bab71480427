"""Tells whether the sandbox has given the job a /tmp of its own, as it does exactly when it has its own mounts."""

import os
import re
from functools import cache

from coterie.sandbox.hosted_paths import SYSTEM_TMP_NAME


@cache
def _read_mounts() -> dict[str, str]:
    """Return the directory that is mounted at each mount point. See proc_pid_mountinfo(5)."""
    with open("/proc/self/mountinfo", errors="surrogateescape") as lines:
        rows = [line.split(" ") for line in lines]
    return {re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), row[4]): row[3] for row in rows}


def is_in_private_tmp(path: str) -> bool:
    """A volume can be mounted below that directory, and is not private."""
    mounts = _read_mounts()
    while path not in mounts and path != "/":
        path = os.path.dirname(path)
    return os.path.basename(mounts.get(path, "")) == SYSTEM_TMP_NAME
