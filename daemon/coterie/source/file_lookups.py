"""Looks up each file of a tree once, although several rules ask about it, because a list can have a million files."""

import os
import stat
from pathlib import Path

from coterie.source.file_identity import FileIdentity, identify_file


class FileLookups:
    """The answers are those of the first call for a name, which is relative to `root`."""

    def __init__(self, root: Path) -> None:
        self._prefix = f"{root}/"
        self._identities: dict[str, FileIdentity | None] = {}
        self._links: set[str] = set()

    def identify(self, name: str) -> FileIdentity | None:
        """Return None unless the name leads to a regular file."""
        if name not in self._identities:
            self._identities[name] = self._look_up(name)
        return self._identities[name]

    def is_link(self, name: str) -> bool:
        if name not in self._identities:
            self.identify(name)
        return name in self._links

    def is_known_file(self, name: str) -> bool:
        """Return whether an earlier call has found a regular file, and no link."""
        return self._identities.get(name) is not None and name not in self._links

    def _look_up(self, name: str) -> FileIdentity | None:
        path = self._prefix + name
        try:
            status = os.lstat(path)
        except (OSError, ValueError):  # as in `os.path.isfile` and `os.path.islink`
            return None
        if stat.S_ISLNK(status.st_mode):
            self._links.add(name)
            return identify_file(path)
        return FileIdentity(status.st_dev, status.st_ino) if stat.S_ISREG(status.st_mode) else None
