"""Stores, copies and fetches the blobs of a run that no event names, such as the results of a list's items.

Every holder attaches such a blob to the run's series, which is how retention and repair know of it. See
`retention/attached_blobs.py`.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from pathlib import Path

import structlog
import trio

from coterie.cluster.repair.exchange import rank_holders
from coterie.cluster.repair.local_files import File, LocalFiles
from coterie.cluster.repair.repairer import Repairer
from coterie.node.interface import Node
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.network import Unreachable
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.node.transfer.fetch_server import read_blob
from coterie.system.disk import DiskFailed
from coterie.system.file_range import FileRange
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import get_first_run

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class RunBlobs:
    """`run` can be any run of a series. The methods raise TryLater if this machine does not know it."""

    node: Node
    blobs: Blobs
    fetcher: BlobFetcher
    files: LocalFiles
    repairer: Repairer

    async def store(self, path: Path, run: RunId, account: PeerId | None) -> Cid:
        """Store a copy of a file at the expense of `account`, and attach it. Raise UserError on failure."""
        known_run = self._get_run(run)
        blob = await trio.to_thread.run_sync(self.fetcher.quotas.put_file, self.blobs, path, account)
        await self._attach(blob, known_run, account)
        return blob

    async def store_range(self, content: FileRange, run: RunId, account: PeerId | None) -> File:
        """Like `store`, for a part of an open file. The blob is shorter if the file ends early."""
        known_run = self._get_run(run)
        blob = await trio.to_thread.run_sync(self.fetcher.quotas.put_range, self.blobs, content, account)
        await self._attach(blob, known_run, account)
        return self._describe(blob, known_run)

    async def fetch(self, blob: Cid, run: RunId, sources: Sequence[PeerId], account: PeerId | None = None) -> None:
        """Make a blob local at the expense of `account`, and attach it. Raise TryLater or UserError on failure."""
        known_run = self._get_run(run)
        await self.fetcher.require((blob,), sources, member=account)
        await self._attach(blob, known_run, account)

    async def read(self, blob: Cid, run: RunId, sources: Sequence[PeerId]) -> AsyncGenerator[bytes]:
        """Yield a blob, and store it too unless the disk is full. Raise UserError, also after some chunks."""
        is_stored = await self._fetch_if_room(blob, run, sources)
        chunks = read_blob(self.blobs, blob, 0) if is_stored else self.fetcher.pass_through(blob, sources)
        async with aclosing(chunks):
            async for chunk in chunks:
                yield chunk

    async def locate(self, blob: Cid, run: RunId, sources: Sequence[PeerId]) -> Path | None:
        """Fetch a blob and return its file, or None if the disk is full. Raise UserError."""
        return await self.blobs.materialize(blob) if await self._fetch_if_room(blob, run, sources) else None

    async def _fetch_if_room(self, blob: Cid, run: RunId, sources: Sequence[PeerId]) -> bool:
        if not self.blobs.has(blob) and not self.files.has_room():
            return False
        try:
            await self.fetch(blob, run, sources)
        except DiskFailed as error:  # its size was not known
            log.debug("a result is read without being stored", blob=blob, reason=error.message)
            return False
        return True

    async def copy(self, blob: Cid, run: RunId) -> bool:
        """Give one other member a copy of a local blob, and return whether one has stored and attached it.

        The local copy then leaves the page cache, so that the next blob reuses its memory.
        """
        known_run = self._get_run(run)
        file = self._describe(blob, known_run)
        is_copied = await self.repairer.client.copy(file, self._rank_receivers(file, known_run))
        if is_copied:
            await self.blobs.release_cache(blob)
        return is_copied

    async def find_missing(self, blobs: Sequence[Cid]) -> set[Cid]:
        """Return the blobs that neither this machine nor any member that answers stores."""
        missing = set(blobs) - await self.files.select_stored(blobs)

        async def ask(member: PeerId) -> None:
            try:
                missing.difference_update(await self.repairer.client.compare(member, list(missing)))
            except Unreachable as error:
                log.debug("cannot ask for the blobs of a run", peer=member, reason=str(error))
            if not missing:
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for member in self.repairer.client.list_members():
                nursery.start_soon(ask, member)
        return missing

    def _rank_receivers(self, file: File, run: Run) -> list[PeerId]:
        """The submitter comes first. It is about to read the blob, which then crosses the network only once."""
        members = self.repairer.client.list_members()
        submitter = run.origin.submitter if run.origin is not None else None
        first = [member for member in members if member == submitter and self.node.capacity.fitness.is_fit(member)]
        return first + rank_holders(self.node, set(members) - set(first), file.cid)

    async def _attach(self, blob: Cid, run: Run, account: PeerId | None) -> None:
        if not await self.files.attach([self._describe(blob, run)], account):
            raise _build_deleted_error(blob)
        # A list can run for days without an event, and nothing else would then start a round.
        self.repairer.schedule_round()

    def _describe(self, blob: Cid, run: Run) -> File:
        try:
            size = self.blobs.get_size(blob)
        except KeyError:
            raise _build_deleted_error(blob) from None
        return File(blob, size, self.node.now().wall_ms, is_required=True, series=(get_first_run(run),))

    def _get_run(self, run: RunId) -> Run:
        known_run = self.node.runs.get(run)
        if known_run is None:
            raise TryLater(f"this machine does not know run {run}", "try again when it has caught up with the others")
        return known_run


def _build_deleted_error(blob: Cid) -> TryLater:
    return TryLater(f"blob {blob} is no longer on this machine", "check the disk, and run: coterie store verify")
