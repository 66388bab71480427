"""Finds where a virtual machine, such as WSL 2 or Lima, mounts the home directories of the computer that runs it."""

import os
from glob import glob
from typing import Final

_DRIVE_PATTERNS: Final = ("mnt/?", "mnt/host/?", "?", "mnt/mac")
"""Where WSL mounts Windows drives, by default and with the usual values of `automount.root`, and OrbStack the Mac."""
_DIRECTORIES: Final = ("Users", "mnt/wslg")
"""The homes of a Mac, and WSL's directory that has the display's sockets and a second view of this machine's files."""


def find_host_homes(root: str = "/") -> list[str]:
    """Return the directories to hide.

    A drive with home directories is hidden as a whole. It ignores case, so `users` would bypass a mount on `Users`.
    """
    drives = (drive for pattern in _DRIVE_PATTERNS for drive in glob(pattern, root_dir=root))
    paths = (*(drive for drive in drives if os.path.isdir(os.path.join(root, drive, "Users"))), *_DIRECTORIES)
    return sorted(filter(os.path.isdir, (os.path.join(root, path) for path in paths)))
