"""Receives the input files of a lease.

The pilot sends the small ones before it reads any result. It writes a large one straight into the try's file.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from coterie.formats.file_archive import read_range
from coterie.lists.executor.connection import Connection
from coterie.lists.executor_frames import FromExecutor
from coterie.lists.plan import Item

WriteInput = Callable[[IO[bytes]], None]
"""Writes an input into an empty file."""


class LeaseInputs:
    """The first goes straight to its try. Other small ones wait in `storage`, because a try must see only its own.

    A lease has several items only if they are quick. The methods raise OSError or PilotGone.
    """

    def __init__(self, connection: Connection, items: Sequence[Item], storage: Path) -> None:
        self._connection = connection
        self._storage = storage
        self._unreceived = sum(map(_measure_pieces, items))
        self._spool: IO[bytes] | None = None

    def pass_next(self, item: Item, position: int, place: Callable[[Item, WriteInput], None]) -> str:
        """Have `place` write the input of the lease's next item. Return why that has failed, or an empty string."""
        size = _measure_pieces(item)
        if self._spool is None:
            chunks = self._receive(size)
        else:
            chunks = read_range(self._spool, self._spool.tell(), self._spool.tell() + size)
        write = partial(_decompress, chunks)
        if item.file is not None and item.file.parts:
            self._spool_rest()  # those frames precede the pilot's answer
            write = partial(self._request_content, position)
        problem = ""
        try:
            place(item, write)
        except OSError as error:
            problem = f"cannot write its input file: {error.strerror}"
            deque(chunks, maxlen=0)  # the frames of the next item follow
        self._spool_rest()
        return problem

    def _request_content(self, position: int, file: IO[bytes]) -> None:
        self._connection.send_file(FromExecutor.FILL, file.fileno(), position=position)
        self._connection.receive()

    def _spool_rest(self) -> None:
        if self._unreceived:
            self._spool = TemporaryFile(dir=self._storage)  # noqa: SIM115 - `close` closes it
            self._spool.writelines(self._receive(self._unreceived))
            self._spool.seek(0)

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


def _measure_pieces(item: Item) -> int:
    return sum(piece.size for piece in item.file.pieces or ()) if item.file else 0


def _decompress(chunks: Iterable[bytes], file: IO[bytes]) -> None:
    from zstandard import ZstdDecompressor  # slow to import

    with ZstdDecompressor().stream_writer(file, closefd=False) as content:
        for chunk in chunks:
            content.write(chunk)
