"""Records which files were hashed a moment ago, so that the next user of a large blob does not hash it again.

A record ends with any change to the file. The kernel cannot report damage on the disk itself, so a record also ends
after VERIFIED_S_MAX, and when the store removes the hashed content from the page cache.
"""

import os
import threading
import time
from pathlib import Path
from typing import Final, NamedTuple

from coterie_protocols.bounded_cache import BoundedCache

VERIFIED_S_MAX: Final = 60.0
RECORDS_MAX: Final = 4096


class _Version(NamedTuple):
    inode: int
    size: int
    modified_ns: int
    changed_ns: int


class _Record(NamedTuple):
    version: _Version
    expires_at: float


class VerifiedFiles:
    """All methods are thread-safe."""

    def __init__(self) -> None:
        self._records = BoundedCache[Path, _Record](RECORDS_MAX)
        self._lock = threading.Lock()

    def add(self, path: Path, status: os.stat_result) -> None:
        """Record that a file was intact when it had `status`."""
        with self._lock:
            self._records.put(path, _Record(_get_version(status), time.monotonic() + VERIFIED_S_MAX))

    def discard(self, path: Path) -> None:
        with self._lock:
            self._records.discard(path)

    def has(self, path: Path) -> bool:
        """Return whether a file was verified recently, and has not changed since."""
        with self._lock:
            try:
                return self._find_valid(path) is not None
            except FileNotFoundError:
                return False

    def touch(self, path: Path) -> None:
        """Update a file's modification time without ending its record. Raise OSError on failure."""
        with self._lock:
            record = self._find_valid(path)
            set_exact_time(path)
            if record is not None:
                self._records.put(path, _Record(_get_version(path.stat()), record.expires_at))

    def _find_valid(self, path: Path) -> _Record | None:
        record = self._records.get(path)
        if record is None or time.monotonic() >= record.expires_at or record.version != _get_version(path.stat()):
            return None
        return record


def set_exact_time(file: Path | int) -> None:
    """Set the modification time to now, in nanoseconds.

    The kernel's own timestamps advance in ticks of some milliseconds. A write within the same tick would go unnoticed.
    """
    now_ns = time.time_ns()
    os.utime(file, ns=(now_ns, now_ns))


def _get_version(status: os.stat_result) -> _Version:
    return _Version(status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
