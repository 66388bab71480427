"""Caches the bytecode of the methods that `dataclasses` generates, as `__pycache__` does for modules.

Python compiles these methods again in every process, which takes a fifth of a short local run. The cache shadows `exec`
in that module. If a later Python stops calling it, runs only start more slowly.
"""

import dataclasses
import marshal
import os
import stat
import sys
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, cast
from zlib import crc32

from coterie.system.disk import write_file_durably
from coterie.system.locations import get_user_data_dir
from coterie_protocols.errors import UserError

CACHE_FILE: Final = "generated-code.bin"
"""The file is in the user's data directory, which the sandbox always hides from jobs."""
ENTRIES_MAX: Final = 2000
"""Above this size, the entries that the last run has not used are dropped. A run needs about 700."""
_CHECKSUM_BYTES: Final = 4


class CodeCache:
    """Marshalled code objects, by their source."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stored = _read_entries(path)
        self._used: dict[str, bytes] = {}

    def execute(self, source: str, global_names: dict[str, Any], local_names: dict[str, Any]) -> None:
        """Do the same as the built-in `exec`."""
        data = self._stored.get(source) or marshal.dumps(compile(source, "<string>", "exec"))
        self._used[source] = data
        exec(marshal.loads(data), global_names, local_names)

    def save(self) -> None:
        """Store new entries if the directory exists and is writable. Without them, runs only start more slowly."""
        if self._used.keys() <= self._stored.keys():
            return
        entries = self._stored | self._used
        data = marshal.dumps(entries if len(entries) <= ENTRIES_MAX else self._used)
        with suppress(OSError, UserError):
            write_file_durably(self._path, _compute_checksum(data) + data)


@contextmanager
def cache_generated_code() -> Generator[None]:
    """Use the cache for the classes that are defined inside this context."""
    cache = CodeCache(get_user_data_dir() / CACHE_FILE)
    vars(dataclasses)["exec"] = cache.execute
    try:
        yield
    finally:
        vars(dataclasses).pop("exec", None)
        cache.save()


def _read_entries(path: Path) -> dict[str, bytes]:
    """Return the stored entries, unless they are damaged, are for another interpreter, or others can change them."""
    try:
        with path.open("rb") as file:
            status, checksum, data = os.fstat(file.fileno()), file.read(_CHECKSUM_BYTES), file.read()
    except OSError:
        return {}
    is_private = status.st_uid == os.geteuid() and not status.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    return cast(dict[str, bytes], marshal.loads(data)) if is_private and checksum == _compute_checksum(data) else {}


def _compute_checksum(data: bytes) -> bytes:
    return crc32(data, crc32(f"{sys.version} {sys.flags.optimize}".encode())).to_bytes(_CHECKSUM_BYTES)
