"""Notices when a try reaches the checkout's output directories instead of its own.

A path such as `build/../out`, or one that the set-up has recorded, leads there. Such a try has read the wrong files, or
has written some that belong to no item. Each output directory of the checkout is therefore a link to an empty
directory. Following a link sets its access time. On a file system that keeps none, only writes are noticed.
"""

import os
from pathlib import Path


class Tripwire:
    """Creates the link at `path`, and the directory `target`. Raises OSError."""

    def __init__(self, path: Path, target: Path) -> None:
        self._path = path
        self._target = target
        target.mkdir(parents=True)
        path.symlink_to(target)
        os.utime(path, ns=(0, 0), follow_symlinks=False)

    def is_tripped(self) -> bool:
        try:
            status = self._path.lstat()
            return bool(status.st_atime_ns or status.st_mtime_ns or os.listdir(self._target))
        except FileNotFoundError:  # the try has removed it
            return True
