"""Receives the input files of a lease, which the pilot sends before it reads any result."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from coterie.formats.file_archive import read_range
from coterie.lists.executor.connection import Connection
from coterie.lists.plan import Item


class LeaseInputs:
    """The first goes straight to its try. The others wait in `storage`, because a try must see only its own.

    A lease has several items only if they are quick. The methods raise OSError or PilotGone.
    """

    def __init__(self, connection: Connection, items: Sequence[Item], storage: Path) -> None:
        self._connection = connection
        self._storage = storage
        self._sizes = deque(sum(piece.size for piece in item.file.pieces or ()) if item.file else 0 for item in items)
        self._unreceived = sum(self._sizes)
        self._spool: IO[bytes] | None = None

    def pass_next(self, write: Callable[[Iterator[bytes]], None]) -> str:
        """Give `write` the compressed content of the next item. Return why it has failed, or an empty string."""
        size = self._sizes.popleft()
        if self._spool is None:
            chunks = self._receive(size)
        else:
            chunks = read_range(self._spool, self._spool.tell(), self._spool.tell() + size)
        problem = ""
        try:
            write(chunks)
        except OSError as error:
            problem = f"cannot write its input file: {error.strerror}"
            deque(chunks, maxlen=0)  # the frames of the next item follow
        if self._unreceived:
            self._spool = TemporaryFile(dir=self._storage)  # noqa: SIM115 - `close` closes it
            self._spool.writelines(self._receive(self._unreceived))
            self._spool.seek(0)
        return problem

    def _receive(self, size: int) -> Iterator[bytes]:
        while size > 0:
            _, data = self._connection.receive()
            size -= len(data)
            self._unreceived -= len(data)
            yield data

    def close(self) -> None:
        deque(self._receive(self._unreceived), maxlen=0)
        if self._spool is not None:
            self._spool.close()
