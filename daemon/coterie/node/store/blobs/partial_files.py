"""The files of unfinished downloads. They outlive an interruption or a restart, so that the download can resume."""

import os
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from coterie.system.disk import translate_disk_errors
from coterie.system.wall_clock import unix_ms
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UserError

SUFFIX: Final = ".part"
RETAINED_FILES_MAX: Final = 4
RETAINED_BYTES_MIN: Final = 1024 * 1024
RETAINED_S_MAX: Final = 86_400.0


class PartialFiles:
    """The partial files in `directory`. Their content is unverified, and may be damaged after a power failure."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._open_paths = set[Path]()

    def get_size(self, cid: Cid) -> int:
        """Return how many bytes of a blob have been received."""
        try:
            return self._get_path(cid).stat().st_size
        except FileNotFoundError:
            return 0

    @contextmanager
    def open(self, cid: Cid, size: int) -> Generator[tuple[int, Path]]:
        """Yield the blob's file, cut to `size` bytes. Delete it if the data is rejected or cannot be stored."""
        path = self._get_path(cid)
        assert path not in self._open_paths, "concurrent callers must share one download"
        with translate_disk_errors(self._directory):
            file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._open_paths.add(path)
        try:
            with translate_disk_errors(self._directory):
                os.ftruncate(file, size)
            os.lseek(file, size, os.SEEK_SET)
            yield file, path
        except (BadMessage, UserError):
            path.unlink(missing_ok=True)
            raise
        finally:
            os.close(file)
            self._open_paths.remove(path)
            self.prune()

    def prune(self) -> None:
        """Delete the files that are too small, too old or too many to be worth retaining."""
        statuses: dict[Path, os.stat_result] = {}
        with translate_disk_errors(self._directory):
            for path in set(self._directory.glob(f"*{SUFFIX}")) - self._open_paths:
                with suppress(FileNotFoundError):
                    statuses[path] = path.stat()
            useful = [
                path
                for path, status in statuses.items()
                if status.st_size >= RETAINED_BYTES_MIN and unix_ms() / 1000 - status.st_mtime < RETAINED_S_MAX
            ]
            useful.sort(key=lambda path: statuses[path].st_mtime_ns)
            for path in statuses.keys() - useful[-RETAINED_FILES_MAX:]:
                path.unlink(missing_ok=True)

    def _get_path(self, cid: Cid) -> Path:
        return self._directory / f"{cid}{SUFFIX}"
