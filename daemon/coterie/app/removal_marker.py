"""Records that this machine was removed from its coterie, and archives the files of the old membership.

`removal.txt` says who removed the machine and when. `coterie join` and `coterie init` then start over in the same data
directory with a new key.
"""

import time
from pathlib import Path
from typing import Final

from coterie.app.data_directory import (
    IDENTITY_FILE,
    MEMBERSHIP_FILE,
    QUOTAS_FILE,
    SNAPSHOT_FILE,
    STORE_FILE,
    instance_lock,
)
from coterie.system.disk import translate_disk_errors, write_file_durably

REMOVAL_FILE: Final = "removal.txt"
NOTICE_CHARS_MAX: Final = 4_096
MEMBERSHIP_FILES: Final = (
    *(IDENTITY_FILE, MEMBERSHIP_FILE, STORE_FILE, SNAPSHOT_FILE),
    *(QUOTAS_FILE, "logs", "unfinished", REMOVAL_FILE),
)
"""The files that are tied to the current key. Blobs, settings, secrets and local runs are not moved."""


def read_removal_notice(data_dir: Path) -> str:
    """Return the removal notice, or "" if the machine has not been removed."""
    try:
        return (data_dir / REMOVAL_FILE).read_text(encoding="utf-8", errors="replace")[:NOTICE_CHARS_MAX].strip()
    except OSError:
        return ""


def write_removal_notice(data_dir: Path, notice: str) -> None:
    """Save the removal notice so that it survives restarts."""
    write_file_durably(data_dir / REMOVAL_FILE, f"{notice}\n".encode(), mode=0o600)


def archive_membership(data_dir: Path) -> Path:
    """Move the old membership's files into a new subdirectory and return it. Raise UserError on failure."""
    with instance_lock(data_dir):
        archive_dir = data_dir / time.strftime("former-%Y%m%d-%H%M%S")
        with translate_disk_errors(archive_dir):
            archive_dir.mkdir(mode=0o700)
            for name in MEMBERSHIP_FILES:
                for path in sorted(data_dir.glob(f"{name}*")):  # includes a database's -wal and -shm files
                    path.rename(archive_dir / path.name)
    return archive_dir
