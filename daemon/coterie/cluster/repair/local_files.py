"""The files on this machine that need a second copy, and the space that it has for those of others."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Annotated, Final, Protocol

import trio
from pydantic import AfterValidator, Field

from coterie.cluster.retention.eviction import DAY_MS
from coterie.cluster.retention.inventory import Inventory
from coterie.node.ports.blobs import Attachment
from coterie.node.store.blobs.blob_store import BlobStore
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.system.disk import FIT_ABOVE_RESERVES, measure_headroom
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.submission_decoding import RUN_ID_CHARS_MAX
from coterie_protocols.encoding import Cid, blob_cid_from_text_untrusted
from coterie_protocols.identity import PeerId

SERIES_PER_FILE_MAX: Final = 16
"""A schedule can produce the same content in every run. Other members learn the series that retain it for longest."""

BlobCid = Annotated[Cid, AfterValidator(blob_cid_from_text_untrusted)]
Series = Annotated[RunId, Field(min_length=1, max_length=RUN_ID_CHARS_MAX)]


@dataclass(frozen=True, slots=True)
class File:
    """A blob, its size on its holder's disk, and its last use. One that `is_required` is exempt from retention."""

    cid: BlobCid
    size: Annotated[int, Field(ge=0)]
    used_ms: Annotated[int, Field(ge=0)]
    is_required: bool = False
    is_upload: bool = False
    """Whether it comes from `coterie blob put`. Its receiver then keeps it until a user removes it."""
    series: Annotated[tuple[Series, ...], Field(max_length=SERIES_PER_FILE_MAX)] = ()
    """The series of runs that it is attached to. A copy counts only if its holder has recorded them."""
    is_input: bool = False
    """Whether it is the index of a run's inputs, or a blob that the receiver's copy of that index retains."""


@dataclass(slots=True)
class Allowance:
    """What a machine's `keep` setting leaves for copies."""

    oldest_ms: float = -inf
    size: float = inf

    def take(self, file: File) -> bool:
        """Return whether the machine would retain a file, and if so, deduct its size."""
        if file.is_required:
            return True
        if file.used_ms < self.oldest_ms or file.size > self.size:
            return False
        self.size -= file.size
        return True


class LocalFiles(Protocol):
    """The blob store, as repair sees it. All methods may raise UserError."""

    async def list_files(self) -> list[File]:
        """Return the stored files that should have two copies."""
        ...

    async def list_uploads(self) -> list[File]:
        """Return the files that are copied only when this machine departs: its owner's, and the inputs of items."""
        ...

    async def select_stored(self, cids: Iterable[Cid]) -> set[Cid]: ...

    async def attach(self, files: Sequence[File], account: PeerId | None) -> set[Cid]:
        """Durably attach those of the files that are stored to their series, and return them.

        `account` pays for each file that gains an attachment, unless another member already does.
        """
        ...

    async def measure_allowance(self) -> Allowance: ...

    def has_room(self, size: int = 0) -> bool:
        """Return whether the machine stays fit for jobs after it has stored that many more bytes."""
        ...

    async def fetch(self, file: File, holder: PeerId) -> bool:
        """Store a copy at the expense of its holder's quota. Return False if this machine declines it."""
        ...


@dataclass(frozen=True, slots=True)
class DiskFiles:
    """Implements `LocalFiles`."""

    inventory: Inventory
    blobs: BlobStore
    fetcher: BlobFetcher
    data_dir: Path

    async def list_files(self) -> list[File]:
        listing = await self.inventory.scan()
        oldest_ms = self.compute_oldest_ms()
        references = self.inventory.replica.coterie.references
        files: list[File] = []
        for blob in listing.stored:
            series = listing.attached[blob.cid].series[:SERIES_PER_FILE_MAX] if blob.cid in listing.attached else ()
            is_required = blob.cid in listing.required
            if is_required or (blob.used_ms >= oldest_ms and (series or references(blob.cid))):
                files.append(File(blob.cid, blob.bytes, blob.used_ms, is_required, series=series))
        return files

    async def list_uploads(self) -> list[File]:
        pinned = self.blobs.get_pinned()
        listing = await self.inventory.scan()
        files: list[File] = []
        for blob in listing.stored:
            if blob.cid in pinned:
                files.append(File(blob.cid, blob.bytes, blob.used_ms, is_required=True, is_upload=True))
            elif blob.cid in listing.inputs and listing.inputs[blob.cid].is_required:
                attached = listing.attached[blob.cid].series if blob.cid in listing.attached else ()
                series = (*listing.inputs[blob.cid].series, *attached)[:SERIES_PER_FILE_MAX]
                files.append(File(blob.cid, blob.bytes, blob.used_ms, is_required=True, series=series))
        return files

    def compute_oldest_ms(self) -> float:
        """Return the time before which files have expired on this machine."""
        days = self.inventory.compute_limits(()).days
        return -inf if days is None else unix_ms() - days * DAY_MS

    async def select_stored(self, cids: Iterable[Cid]) -> set[Cid]:
        return await trio.to_thread.run_sync(lambda: set(filter(self.blobs.has, cids)))

    async def attach(self, files: Sequence[File], account: PeerId | None) -> set[Cid]:
        return await trio.to_thread.run_sync(self._attach, files, account)

    def _attach(self, files: Sequence[File], account: PeerId | None) -> set[Cid]:
        """Record the attachments, and only then touch the blobs.

        A collection that began before the record still considers such a blob evictable. Either the touch stops it, or
        the blob is already gone and is not returned. A known attachment causes no touch, or the blob would never age.
        """
        stored = {file.cid for file in files if self.blobs.has(file.cid)}
        now_ms = unix_ms()
        attachments = [Attachment(file.cid, series, now_ms) for file in files for series in file.series]
        changed = self.blobs.attachments.add(attachment for attachment in attachments if attachment.blob in stored)
        required = {file.cid for file in files if file.is_required}
        for cid in changed:
            if cid in required and not self.blobs.touch(cid):
                stored.remove(cid)
                continue
            try:
                self.fetcher.quotas.charge_blob(self.blobs, cid, account)
            except KeyError:  # it has just been evicted
                stored.remove(cid)
        return stored

    async def measure_allowance(self) -> Allowance:
        evictable = (await self.inventory.scan()).evictable
        bytes_max = self.inventory.compute_blob_limits(evictable).bytes_max
        if bytes_max is None:
            return Allowance(self.compute_oldest_ms())
        return Allowance(self.compute_oldest_ms(), bytes_max - sum(blob.bytes for blob in evictable))

    def has_room(self, size: int = 0) -> bool:
        return size <= measure_headroom(self.data_dir, FIT_ABOVE_RESERVES)

    async def fetch(self, file: File, holder: PeerId) -> bool:
        if file.series:
            return await self._fetch_attached(file, holder)
        if file.is_input:  # until this machine knows the run, only its grace period protects it
            return self.blobs.touch(file.cid) or await self._download(file, holder)
        is_stored = self.blobs.has(file.cid) or await self._download(file, holder)
        if is_stored and file.is_upload:
            self.fetcher.quotas.charge_blob(self.blobs, file.cid, holder)
            self.blobs.pin([file.cid])
        return is_stored

    async def _fetch_attached(self, file: File, holder: PeerId) -> bool:
        """A result is committed on the strength of this copy, so one that is already here must be intact."""
        is_stored = await self.blobs.verify(file.cid) or await self._download(file, holder)
        return is_stored and bool(await self.attach([file], holder))

    async def _download(self, file: File, holder: PeerId) -> bool:
        # A new run can produce the same content as one whose files were evicted.
        is_required_by_series = file.is_required and (bool(file.series) or file.is_input)
        if self.blobs.get_removal(file.cid) is not None and not is_required_by_series:
            return False
        if not self.has_room(file.size):
            return False
        await self.fetcher.require((file.cid,), (holder,), member=holder)
        if not is_required_by_series:  # until it is attached, only its grace period protects it
            self.blobs.backdate(file.cid, min(file.used_ms, unix_ms()))
        return True
