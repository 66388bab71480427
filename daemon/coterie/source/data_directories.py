"""Keeps the data directories of daemons out of source trees, which every machine and every job can read."""

import os
from collections.abc import Collection
from pathlib import Path
from typing import Final

from coterie.system.locations import IDENTITY_FILE, MEMBERSHIP_FILE
from coterie_protocols.errors import UserError

DATA_DIR_FILES: Final = (IDENTITY_FILE, MEMBERSHIP_FILE)
"""Together, these identify a data directory of any release. Other programs also have an `identity.key`."""


class DataDirectories:
    """The data directories in the tree at `root`. Raise UserError if `root` is one itself."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._is_inside = {"": False}
        if self._is_data_dir(""):
            raise UserError(
                f"the source tree would be {root}, which is a daemon's data directory and contains its key",
                "move the workflow into its own directory",
            )

    def contains(self, name: str) -> bool:
        """Return whether the path `name`, which is relative to the root, is inside a data directory."""
        directory = name.rpartition("/")[0]  # this runs for every file, and `dirname` is several times slower
        unknown: list[str] = []
        while directory not in self._is_inside:
            unknown.append(directory)
            directory = os.path.dirname(directory)
        is_inside = self._is_inside[directory]
        for directory in reversed(unknown):
            is_inside = is_inside or self._is_data_dir(directory)
            self._is_inside[directory] = is_inside
        return is_inside

    def refuse_tracked(self, tracked: Collection[str]) -> None:
        """Raise UserError if Git tracks a data directory, which cannot be left out of a commit.

        `tracked` has the paths of the DATA_DIR_FILES in the index and in HEAD.
        """
        for name in tracked:
            directory = os.path.dirname(name)
            is_whole = all(os.path.join(directory, file) in tracked for file in DATA_DIR_FILES)
            if is_whole or self.contains(name):
                raise UserError(
                    f"Git tracks {self._root / directory}, which is a daemon's data directory and contains its key",
                    "remove it with `git rm -r --cached`, and commit; if it was ever committed, replace the key as "
                    "docs/changelog.md describes for 0.6.0",
                )

    def _is_data_dir(self, directory: str) -> bool:
        return all(os.path.lexists(self._root / directory / file) for file in DATA_DIR_FILES)
