"""The names of the source files that a list has opened, on their way from its executors to its readers.

The names travel percent-encoded, because JSON cannot have every file name. None means *unknown*: any file of the
source tree can have been opened. See SPEC.md section 7.14.
"""

import os
from collections.abc import Iterable
from typing import Final
from urllib.parse import quote, unquote_to_bytes

OPENED_BYTES_MAX: Final = 512 * 1024
"""Of all encoded names together. Each commit of the dispatcher saves them."""
UNOBSERVED: Final = "."
"""Among the names, it says that any file can have been opened, but that the other names include all opened inputs."""


class OpenedFiles:
    """A set of encoded names that keeps their order, so that a count shows which of them a receiver has."""

    def __init__(self, names: Iterable[str] | None = ()) -> None:
        self._ordered: list[str] = []
        self._names: set[str] = set()
        self._size = 0
        self.is_known = True
        self.add(names)

    def add(self, names: Iterable[str] | None) -> None:
        """Once the set is unknown, it stays so."""
        if names is None:
            self.is_known = False
            return
        for name in names:
            if self.is_known and name not in self._names:
                self._ordered.append(name)
                self._names.add(name)
                self._size += len(name)
                self.is_known = self._size <= OPENED_BYTES_MAX

    def list_from(self, start: int) -> tuple[str, ...] | None:
        return tuple(self._ordered[start:]) if self.is_known else None


def encode_name(name: str) -> str:
    return quote(os.fsencode(name))


def decode_names(names: Iterable[str]) -> frozenset[str]:
    return frozenset(os.fsdecode(unquote_to_bytes(name)) for name in names)
