"""Removes whatever a command has left at a path."""

import shutil
import sys
from pathlib import Path


def remove_path(path: Path) -> None:
    if not path.is_dir() or path.is_symlink():
        path.unlink(missing_ok=True)
        return
    try:
        shutil.rmtree(path)
    except (OSError, RecursionError):
        if sys.platform != "linux":
            raise
        from coterie.sandbox.untrusted_files import remove_tree  # slow to import

        remove_tree(path)
