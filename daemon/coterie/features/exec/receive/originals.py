"""Keeps copies of the files that a delivery deletes or replaces, unless Git can restore them."""

import shutil
from itertools import count
from pathlib import Path

from coterie.source.git.committed_files import CommittedFiles
from coterie.system.disk import make_private_dir
from coterie.system.locations import get_user_data_dir
from coterie_protocols.names import RUN_CHARS_SHOWN


def locate_storage(first_run: str) -> Path:
    """Return the run's directory for copies, patches and records."""
    return get_user_data_dir() / "exec" / "changes" / first_run[:RUN_CHARS_SHOWN]


class Originals:
    """Each delivery has its own `directory` in the run's `storage`."""

    def __init__(self, storage: Path) -> None:
        self._committed = CommittedFiles()
        self.directory = next(path for number in count(1) if not (path := storage / f"originals-{number}").exists())

    def keep(self, path: Path, name: str) -> None:
        """Raise OSError."""
        if self._committed.contains(path):
            return
        make_private_dir(self.directory.parent)
        copy = self.directory / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.unlink(missing_ok=True)  # from a change that was not applied
        shutil.copy2(path, copy, follow_symlinks=False)
