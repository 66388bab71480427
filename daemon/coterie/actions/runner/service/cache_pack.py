"""A pack combines many small caches of one job into one cache, because a job can publish only a few caches.

sccache saves one cache per compiled file, and BuildKit one per layer. A pack consists of their concatenated bytes, a
JSON index of `[key, version, start, length]` entries, and the length of the index in 8 bytes. A new pack also includes
the entries that its job used from earlier packs, so the newest packs contain everything still in use.
"""

import json
import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from coterie.actions.runner.service.http import FilePart
from coterie.system.disk import translate_disk_errors
from coterie_protocols.clock.ops import Cache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage

VERSION: Final = "coterie.pack/1"
"""The cache `version` of a pack, which no client requests."""
PACKS_MAX: Final = 4
"""The number of most recent packs that are searched in each scope."""
PACK_BYTES_MAX: Final = 1024**3
SMALL_BYTES_MAX: Final = 16 * 1024**2
ENTRIES_MAX: Final = 20_000
_INDEX_BYTES_MAX: Final = 16 * 1024**2
_LENGTH_BYTES: Final = 8
_CHUNK_BYTES: Final = 1024 * 1024


@dataclass(slots=True)
class Pack:
    """The small caches of a job in one file. `entries` maps each cache to its byte range, oldest first."""

    path: Path
    bytes_max: int
    entries: dict[Cache, FilePart] = field(default_factory=dict[Cache, FilePart])
    _size: int = 0

    def has_capacity(self, size: int) -> bool:
        """Return whether a cache of `size` bytes still fits."""
        return self._size + size <= min(self.bytes_max, PACK_BYTES_MAX) and len(self.entries) < ENTRIES_MAX

    def add(self, cache: Cache, part: FilePart) -> None:
        """Append a cache. This call blocks. Raise DiskFailed on failure."""
        copy_part(part, self.path)
        self.entries[cache] = FilePart(self.path, self._size, part.length)
        self._size += part.length

    def finish(self, used: Mapping[Cache, FilePart]) -> None:
        """Add the entries that the job `used` from earlier packs, as many as fit, and write the index.

        This call blocks.
        """
        for cache, part in used.items():
            if cache not in self.entries and self.has_capacity(part.length):
                self.add(cache, part)
        index = [[entry.key, entry.version, part.start, part.length] for entry, part in self.entries.items()]
        text = json.dumps(index).encode()
        with translate_disk_errors(self.path), self.path.open("ab") as out:
            out.write(text + len(text).to_bytes(_LENGTH_BYTES))


def copy_part(part: FilePart, dest: Path) -> None:
    """Append a byte range of a file to `dest`. This call blocks. Raise DiskFailed on failure."""
    with translate_disk_errors(dest), dest.open("ab") as out, part.path.open("rb") as source:
        source.seek(part.start)
        remaining = part.length
        while chunk := source.read(min(_CHUNK_BYTES, remaining)):
            out.write(chunk)
            remaining -= len(chunk)


def read_pack_untrusted(path: Path, scope: str) -> dict[Cache, FilePart]:
    """Return the byte range of each cache in an untrusted pack. This call blocks. Raise BadMessage if it is invalid."""
    end = os.path.getsize(path) - _LENGTH_BYTES
    with path.open("rb") as file:
        file.seek(max(end, 0))
        length = int.from_bytes(file.read(_LENGTH_BYTES))
        if not 0 < length <= min(end, _INDEX_BYTES_MAX):
            raise BadMessage("the cache pack has no index")
        file.seek(end - length)
        try:
            index: Any = json.loads(file.read(length))
            entries = [_parse_entry(path, scope, end - length, *fields) for fields in index[:ENTRIES_MAX]]
        except (ValueError, TypeError, KeyError, RecursionError) as error:
            raise BadMessage(f"the cache pack has an invalid index: {error}") from None
    return dict(entries)


def _parse_entry(
    path: Path, scope: str, end: int, key: Any, version: Any, start: Any, length: Any
) -> tuple[Cache, FilePart]:
    has_valid_types = isinstance(key, str) and isinstance(version, str) and type(start) is int and type(length) is int
    if not has_valid_types or not 0 <= start <= start + length <= end:
        raise ValueError("an entry is malformed or out of bounds")
    return Cache(key, version, scope, Cid(""), 0), FilePart(path, start, length)
