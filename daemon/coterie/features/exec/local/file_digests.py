"""The digests by which a record recognizes the content of inputs and of the files that results depend on."""

import hashlib
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Final

_BLOCK_BYTES: Final = 256 * 1024


def hash_content(pieces: Iterable[bytes]) -> str:
    digest = hashlib.sha256()
    for piece in pieces:
        digest.update(piece)
    return digest.hexdigest()


def hash_path(path: str) -> str:
    """Return an empty string if nothing is there. A link to anything but a file has its text as its content."""
    if not os.path.isfile(path):
        return hash_content([os.fsencode(os.readlink(path))]) if os.path.islink(path) else ""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return hash_content(iter(partial(os.read, descriptor, _BLOCK_BYTES), b""))
    finally:
        os.close(descriptor)


class FileDigests(Mapping[str, str]):
    """Reads a file when its digest is first needed, because a command with nothing to do needs few."""

    def __init__(self, names: Collection[str], locate: Callable[[str], str]) -> None:
        self._names = names
        self._locate = locate
        self._digests: dict[str, str] = {}

    def __getitem__(self, name: str) -> str:
        if name not in self._names:
            raise KeyError(name)
        if name not in self._digests:
            self._digests[name] = hash_path(self._locate(name))
        return self._digests[name]

    def __contains__(self, name: object) -> bool:
        return name in self._names

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)
