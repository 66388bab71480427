"""Caches the CIDs of large local files, so that an unchanged file is not read again.

A file counts as unchanged while it has the same device, inode, size, mtime and ctime. File systems take those times
from a coarse clock, so an edit within the tick of the previous one would go unnoticed. As in Git's index, CIDs are
therefore recorded only for a file whose times were older than one tick when its content was observed.
"""

import json
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from coterie.system.disk import make_private_dir
from coterie.system.locations import get_user_data_dir
from coterie_protocols.names import Cid

TICK_NS: Final = 20_000_000
"""Twice the longest tick of the kernel's clock."""
COARSE_TICK_NS: Final = 2_000_000_000 + TICK_NS
"""For a file system that stores whole seconds. FAT stores only even ones."""
ENTRY_AGE_S_MAX: Final = 90 * 86_400
_NS_PER_S: Final = 1_000_000_000


class FileCids:
    """The CIDs of the content of one open file. Each is that of some byte ranges, concatenated.

    To record CIDs, create this object, read the file, `add` them, and `save`. A writer that knows the CIDs creates it
    after it has given the file its final name, mode and mtime. The cache is optional, so its disk errors are ignored.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        observed_ns = time.time_ns()
        self.status = os.fstat(descriptor)
        self._is_stable = _would_show_edit(self.status, observed_ns)
        self._path = _get_directory() / f"{self.status.st_dev}-{self.status.st_ino}.json"
        self._cids = self._load()
        self._has_new = False

    def _load(self) -> dict[str, Cid]:
        with suppress(OSError, ValueError, KeyError, TypeError):
            entry = json.loads(self._path.read_bytes())
            if entry["version"] == _describe_version(self.status):
                return dict(entry["cids"])
        return {}

    def get(self, ranges: Sequence[range]) -> Cid | None:
        return self._cids.get(_format_ranges(ranges))

    def add(self, ranges: Sequence[range], cid: Cid) -> None:
        self._has_new |= self.get(ranges) != cid
        self._cids[_format_ranges(ranges)] = cid

    def save(self) -> None:
        """Record the CIDs, unless the file has changed or could have changed unnoticed. It must still be open."""
        version = _describe_version(self.status)
        if not self._is_stable or _describe_version(os.fstat(self._descriptor)) != version:
            return
        with suppress(OSError):
            if not self._has_new:
                os.utime(self._path)
                return
            make_private_dir(self._path.parent)
            temporary = self._path.with_suffix(f".{os.getpid()}")
            temporary.write_text(json.dumps({"version": version, "cids": self._cids}))
            temporary.replace(self._path)


def prune_file_cids() -> None:
    """Delete the entries that have not been used for a long time, such as those of deleted files."""
    oldest_s = time.time_ns() // _NS_PER_S - ENTRY_AGE_S_MAX
    with suppress(OSError), os.scandir(_get_directory()) as entries:
        for entry in entries:
            if entry.stat().st_mtime < oldest_s:
                os.unlink(entry)


def _would_show_edit(status: os.stat_result, now_ns: int) -> bool:
    """A write sets both times to the present.

    With fine times, an old mtime is enough, which admits a result that has just been delivered. A coarse tick is long
    enough for a program such as `cp -p` to write the file again and restore its mtime.
    """
    if status.st_ctime_ns % _NS_PER_S == 0:
        return status.st_ctime_ns + COARSE_TICK_NS <= now_ns
    return min(status.st_mtime_ns, status.st_ctime_ns) + TICK_NS <= now_ns


def _describe_version(status: os.stat_result) -> list[int]:
    return [status.st_size, status.st_mtime_ns, status.st_ctime_ns]


def _format_ranges(ranges: Sequence[range]) -> str:
    return ",".join(f"{span.start}-{span.stop}" for span in ranges)


def _get_directory() -> Path:
    return get_user_data_dir() / "exec" / "file-cids"
