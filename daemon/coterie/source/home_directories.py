"""Recognizes a source tree that would contain the user's home directory, with its keys and passwords."""

import os
from pathlib import Path

from coterie.source.git.git_command import query_git
from coterie.system.locations import get_user_homes


def contains_home(root: Path) -> bool:
    """Compare directories by identity, because links and bind mounts give them several paths."""
    if not root.is_dir():
        return False
    for name in filter(os.path.isdir, ("/", *get_user_homes())):
        home = Path(name).resolve()
        if home.samefile(root):
            return True
        for parent in filter(root.samefile, home.parents):
            # Some builds set HOME to an ignored directory of their repository, which is not part of the source tree.
            if not query_git(root, "check-ignore", f"./{home.relative_to(parent)}"):
                return True
    return False
