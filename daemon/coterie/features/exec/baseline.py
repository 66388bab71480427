"""What one command's output directories had at its start. With that, a delivery can tell what the command has changed.

The job reads it from its own files, and stores it with the result. See SPEC.md section 7.13.
"""

import hashlib
import json
import os
import stat
from pathlib import Path
from typing import Final, NamedTuple

from coterie.formats.file_archive import FileEntry
from coterie_protocols.errors import BadMessage

VERSION: Final = 1
BASELINE_MEMBER: Final = "baseline.json"
LINKS_MEMBER: Final = "links.json"
"""In the seed of the output directories: the target of each link, by its name."""
DIRECTORY: Final = "directory"
SPECIAL: Final = "special"
LINK_PREFIX: Final = "link to "


class Stamp(NamedTuple):
    content: str
    """The SHA-256 digest of a file, DIRECTORY, SPECIAL, or LINK_PREFIX and a target."""
    mode: int
    mtime_ns: int

    @classmethod
    def read(cls, path: Path) -> "Stamp":
        entry = FileEntry.from_status("", path.lstat())
        return cls(read_content(path), entry.mode, entry.mtime_ns)


class Baseline(NamedTuple):
    stamps: dict[str, Stamp]
    """By the names of the result. One that the result lacks has been deleted."""
    named_state: str = ""
    """This directory continues from another run, and not from the local files, so it has no stamps."""

    def encode(self) -> bytes:
        return json.dumps({"version": VERSION, **self._asdict()}).encode()

    @classmethod
    def decode(cls, data: bytes) -> "Baseline":
        """Any name can be hostile. Raise BadMessage, KeyError, TypeError or ValueError."""
        fields = json.loads(data)
        if fields["version"] != VERSION:
            raise BadMessage("it was written by a newer release of Coterie")
        stamps = {str(name): Stamp(str(content), *rest) for name, (content, *rest) in dict(fields["stamps"]).items()}
        return cls(stamps, str(fields["named_state"]))


def read_content(path: Path) -> str:
    """Return the `content` of a stamp, or "" if nothing has that path. Raise OSError."""
    try:
        mode = path.lstat().st_mode
    except (FileNotFoundError, NotADirectoryError):
        return ""
    if stat.S_ISLNK(mode):
        return LINK_PREFIX + os.readlink(path)
    if not stat.S_ISREG(mode):
        return DIRECTORY if stat.S_ISDIR(mode) else SPECIAL
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
