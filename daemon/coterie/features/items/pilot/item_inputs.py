"""Fetches the input files of items, and gives them to the executor.

A dispatcher can run on a temporary machine, which must not be able to have a pilot read other files for it. So the
blobs that an item names are accepted only if the run's submission names them too.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from coterie.cluster.repair.run_blobs import RunBlobs
from coterie.cluster.retention.run_inputs import find_initial_artifact, read_index
from coterie.features.items.pilot.executor import CannotStartItems
from coterie.formats.file_archive import CHUNK_BYTES
from coterie.formats.input_index import INDEX_ARTIFACT, InputIndex
from coterie.lists.executor_frames import ToExecutor
from coterie.lists.plan import InputFile, InputKey, Item, Piece, name_pack
from coterie.lists.records import encode_frame
from coterie.node.ports.network import Unreachable
from coterie.system.disk import mark_used
from coterie.system.file_copy import copy_into
from coterie_protocols.errors import BadMessage, TryLater
from coterie_protocols.names import Cid, PeerId
from coterie_protocols.scheduling.runs.run import Run

RETURN_S_MAX: Final = 30.0
"""How long to wait for disconnected members, one of which may have an input."""


class ItemInputs:
    """The methods raise BadMessage, CannotStartItems, or UserError if the items should go elsewhere."""

    def __init__(self, run_blobs: RunBlobs, run: Run, account: PeerId | None) -> None:
        self._run_blobs = run_blobs
        self._run = run
        self._account = account
        self._index: InputIndex | None = None
        self._parts: frozenset[Cid] = frozenset()
        self._loading = trio.Lock()
        self._packs: dict[int, Path] = {}

    async def list_held(self) -> list[InputKey]:
        index = await self._load_index()
        has = self._run_blobs.blobs.has

        def select() -> list[InputKey]:
            return [*(number for number, pack in enumerate(index.packs) if has(pack)), *filter(has, index.parts)]

        return await trio.to_thread.run_sync(select)

    async def fetch(self, key: InputKey) -> None:
        if isinstance(key, int):
            await self._fetch_pack(key)
        else:
            await self._require_parts([Cid(key)])
            await self._fetch(Cid(key))

    async def _require_parts(self, blobs: list[Cid]) -> None:
        await self._load_index()
        if not blobs or not self._parts.issuperset(blobs):
            raise BadMessage("an item's file is not among the large inputs of its run")

    async def fetch_pieces(self, lines: list[bytes]) -> list[Piece]:
        """Return the pieces of the small inputs. A large one is fetched only when its try is about to start."""
        pieces = list(_iter_pieces(lines))
        for pack in {piece.pack for piece in pieces}:
            await self._fetch_pack(pack)
        return pieces

    async def send_pieces(self, lane: trio.abc.SendStream, pieces: list[Piece]) -> None:
        for piece in pieces:
            await self._send_piece(lane, piece)

    async def fill(self, line: bytes, target: int) -> None:
        """Write an item's large input into a regular file that the executor has opened.

        The executor never gets a blob's own descriptor, which it could reopen for writing through /proc.
        """
        file = Item.decode(line).file or InputFile(0, 0)
        await self._require_parts([part.blob for part in file.parts])
        try:
            await trio.to_thread.run_sync(_resize, target, sum(part.size for part in file.parts))
            offset = 0
            for part in file.parts:
                path = await self._fetch(part.blob)
                await copy_into(path, part.size, target, offset, is_sparse=file.is_sparse)
                await self._run_blobs.blobs.release_cache(part.blob)  # the next input reuses its memory
                offset += part.size
        except OSError as error:  # a full disk is the machine's fault, so the item has to run elsewhere
            raise CannotStartItems(f"cannot write an item's input file: {error.strerror}") from None

    async def _load_index(self) -> InputIndex:
        async with self._loading:
            if self._index is None:
                self._index = await self._read_index()
                self._parts = frozenset(self._index.parts)
            return self._index

    async def _read_index(self) -> InputIndex:
        if index := find_initial_artifact(self._run, INDEX_ARTIFACT):
            await self._fetch(index.blob)
            return await trio.to_thread.run_sync(read_index, self._run_blobs.blobs, index.blob)
        packs: list[Cid] = []
        while pack := find_initial_artifact(self._run, name_pack(len(packs))):
            packs.append(pack.blob)
        return InputIndex(packs)

    async def _fetch_pack(self, number: int) -> None:
        """The store verifies a blob at each fetch, which would take too long for each of its many small files."""
        if number in self._packs and self._packs[number].exists():
            mark_used(self._packs[number])
            return
        packs = (await self._load_index()).packs
        if not 0 <= number < len(packs):
            raise BadMessage("an item's pack is not among the inputs of its run")
        self._packs[number] = await self._fetch(packs[number])

    async def _fetch(self, blob: Cid) -> Path:
        origin = self._run_blobs.node.runs.get_original(self._run).origin
        assert origin is not None, "a run with a pilot has been submitted"
        try:
            await self._run_blobs.fetcher.require((blob,), (origin.submitter,), RETURN_S_MAX, self._account)
        except TryLater as error:
            if await self._lacks(origin.submitter, blob):
                raise CannotStartItems("an item's file is no longer stored; submit the command again") from None
            raise TryLater(f"an item's file is missing ({error.message}); its submitter must be online") from None
        return await self._run_blobs.blobs.materialize(blob)

    async def _lacks(self, member: PeerId, blob: Cid) -> bool:
        """Return False if the member does not answer."""
        if member == self._run_blobs.node.me:
            return not self._run_blobs.blobs.has(blob)
        with suppress(Unreachable):
            return not await self._run_blobs.repairer.client.compare(member, [blob])
        return False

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


def _resize(target: int, size: int) -> None:
    """Refuse the files in /proc and /sys, which look like regular ones, but whose sizes do not change."""
    if os.fstat(target).st_size or size <= 0:
        raise BadMessage("an input needs an empty file")
    os.ftruncate(target, size)
    if os.fstat(target).st_size != size:
        raise BadMessage("an input needs a file that can be resized")
