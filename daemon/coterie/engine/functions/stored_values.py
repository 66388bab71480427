"""Puts large arguments and items into artifacts, so that only references to them are in requests and lists."""

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from typing import Final
from zipfile import ZipFile, ZipInfo

from coterie.engine.functions.objects import STORED, Json
from coterie.formats.file_archive import CHUNK_BYTES, add_member

PACK_BYTES: Final = 64 * 1024**2
"""A pack ends once it has this much, because a machine fetches all of one to read any value in it."""
PREVIEW_CHARS: Final = 1000

CreateArtifact = Callable[[str], AbstractContextManager[ZipFile]]


class ValueStore:
    """The references are valid after `close`. The methods raise UserError or OSError."""

    def __init__(self, owner: str, create: CreateArtifact) -> None:
        self._owner = owner
        self._create = create
        self._open = ExitStack()
        self._pack: ZipFile | None = None
        self._size = 0
        self.pack_count = 0

    def close(self) -> None:
        self._pack = None
        self._size = 0
        self._open.close()

    def put_json(self, data: bytes) -> Json:
        """The reference begins like the text, so that it has the host of an item."""
        return {STORED: self._put(data, "json"), "start": data[:PREVIEW_CHARS].decode(errors="ignore")}

    def put_pickle(self, data: bytes) -> list[str]:
        return self._put(data, "pickle")

    def _put(self, data: bytes, suffix: str) -> list[str]:
        if self._size >= PACK_BYTES:
            self.close()
        if self._pack is None:
            self.pack_count += 1
            self._pack = self._open.enter_context(self._create(self._name_pack()))
        member = f"{len(self._pack.filelist)}.{suffix}"
        chunks = (data[start : start + CHUNK_BYTES] for start in range(0, len(data), CHUNK_BYTES))
        add_member(self._pack, ZipInfo(member), chunks, len(data))
        self._size += len(data)
        return [self._name_pack(), member]

    def _name_pack(self) -> str:
        return f"{self._owner}.values-{self.pack_count:03}"
