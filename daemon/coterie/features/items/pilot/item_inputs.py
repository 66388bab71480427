"""Fetches the input files of items, and gives them to the executor."""

from collections.abc import Iterator
from pathlib import Path

import trio

from coterie.actions.runner.built_in.action import ActionCall
from coterie.formats.file_archive import CHUNK_BYTES
from coterie.lists.executor_frames import ToExecutor
from coterie.lists.plan import Item, Piece, name_pack
from coterie.lists.records import encode_frame
from coterie.system.disk import mark_used
from coterie_protocols.errors import BadMessage, TryLater


class ItemInputs:
    def __init__(self, call: ActionCall) -> None:
        self._call = call
        self._packs: dict[int, Path] = {}

    async def fetch_pieces(self, lines: list[bytes]) -> list[Piece]:
        pieces = list(_iter_pieces(lines))
        for pack in {piece.pack for piece in pieces}:
            await self._fetch_pack(pack)
        return pieces

    async def send_pieces(self, lane: trio.abc.SendStream, pieces: list[Piece]) -> None:
        for piece in pieces:
            await self._send_piece(lane, piece)

    async def _fetch_pack(self, number: int) -> None:
        """The store verifies a blob at each fetch, which would take too long for each of its many small files."""
        if number in self._packs and self._packs[number].exists():
            mark_used(self._packs[number])
            return
        artifacts = {artifact.name: artifact for artifact in self._call.store.list_artifacts()}
        try:
            self._packs[number] = await self._call.store.fetch(artifacts[name_pack(number)].blob)
        except TryLater as error:
            raise TryLater(f"an item's file is missing ({error.message}); its submitter must be online") from None

    async def _send_piece(self, lane: trio.abc.SendStream, piece: Piece) -> None:
        def read(offset: int, size: int) -> bytes:
            with self._packs[piece.pack].open("rb") as file:
                file.seek(offset)
                return file.read(size)

        end = piece.offset + piece.size
        for offset in range(piece.offset, end, CHUNK_BYTES):
            size = min(CHUNK_BYTES, end - offset)
            data = await trio.to_thread.run_sync(read, offset, size)
            if len(data) != size:
                raise BadMessage("a pack lacks the file of an item")
            await lane.send_all(encode_frame({"type": ToExecutor.INPUT}, data))


def _iter_pieces(lines: list[bytes]) -> Iterator[Piece]:
    for line in lines:
        file = None if line.startswith(b'"') else Item.decode(line).file
        if file is not None and file.pieces is not None:
            yield from file.pieces
