"""Fetching of blobs from other peers: in the background for replication, or on demand for a task."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final, NamedTuple

import structlog
import trio

from coterie.node.ports.blobs import BlobRemoval, Blobs, SourceChunks
from coterie.node.ports.network import Network, Unreachable
from coterie.node.transfer.blob_download import ActiveFetch, BlobDownload
from coterie.node.transfer.disk_quotas import DiskQuotas, QuotaExceeded, QuotaReservation
from coterie.node.transfer.download_slots import DownloadSlots
from coterie.node.transfer.faster_holder import seek_faster_holder
from coterie.node.transfer.inline_plans import expand_plan_untrusted
from coterie.node.transfer.link_speeds import NEARER_PEERS_MAX, NEGLIGIBLE_TRANSFER_S, LinkSpeeds
from coterie.node.transfer.nearby_copy import UPSTREAM_WAIT_S_MAX, NearbyCopy, Upstream, wait_until_stored
from coterie.node.transfer.nearby_downloaders import find_possible_downloaders, select_expected_downloaders
from coterie.system.exception_groups import unwrap_single
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.effects import WatchBlob
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, TryLater, UserError
from coterie_protocols.formats.unixfs import compute_file_cid, create_hasher_for
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import TransferEstimated
from coterie_protocols.sync.requests import AwaitRequest

QUEUED_FETCHES_MAX: Final = 4096
CONCURRENT_FETCHES_MAX: Final = 4
STALL_TIMEOUT_S: Final = 120.0
"""How long a fetch may go without progress. There is no total limit, because large transfers can be slow."""
REJOIN_S_MAX: Final = 10.0
"""How long to wait for a source that is online but disconnected, for example because its relay failed."""
VERIFICATION_WAIT_S_MAX: Final = 10.0
"""How long to wait for the sender of a wrong blob to verify its copy. It finishes that even if nobody waits."""
CONNECTION_POLL_S: Final = 0.5
WARNING_INTERVAL_S: Final = 600.0
ANNOUNCED_PLANS_MAX: Final = 16

log = structlog.get_logger(__name__)


class _Prefetch(NamedTuple):
    """A queued background fetch. See `FetchBlobs`."""

    cid: Cid
    sources: tuple[PeerId, ...]
    member: PeerId | None
    upstream: tuple[PeerId, ...]
    is_backup: bool
    queued_at: float


class BlobFetcher:
    """Fetches blobs from other peers.

    `members` lists the peers to query, and `is_alive` returns whether a peer is considered online. A blob fetched on
    behalf of a `member` is charged to that member's quota. A blob fetched without a `member` is for the local user and
    is not charged. `fetching` is kept up to date with the blobs that are being fetched.
    """

    def __init__(
        self,
        blobs: Blobs,
        network: Network,
        members: Callable[[], Sequence[PeerId]],
        is_alive: Callable[[PeerId], bool],
        quotas: DiskQuotas,
        source_chunks: SourceChunks | None = None,
        fetching: dict[Cid, ActiveFetch] | None = None,
    ) -> None:
        self._blobs = blobs
        self._network = network
        self._members = members
        self._is_alive = is_alive
        self.quotas = quotas
        self._source_chunks = source_chunks
        self._send_channel, self._receive_channel = trio.open_memory_channel[_Prefetch](QUEUED_FETCHES_MAX)
        self._fetching: dict[Cid, ActiveFetch] = {} if fetching is None else fetching
        self._queued: dict[Cid, _Prefetch] = {}
        """The unfinished background fetches, except for backups."""
        self._speeds = LinkSpeeds(network.get_rtt_s)
        self._slots = DownloadSlots()
        self._announced_plans = BoundedCache[Cid, bytes](ANNOUNCED_PLANS_MAX)
        self._stall_timeouts: dict[trio.CancelScope, Cid] = {}
        """The blob for which each `require` is waiting."""
        self._next_warning_at = float("-inf")

    def estimate_missing_bytes(self, cid: Cid, size_bytes: int | None = None) -> int | None:
        """Return how many bytes of a blob this machine would still have to download, without any network request.

        Return None if that is unknown: `size_bytes` is not given, and no running download has received a chunk list.
        """
        if self._blobs.has(cid):
            return 0
        download = self._get_download(cid)
        if download is not None and (missing_bytes := download.count_missing_bytes()) is not None:
            return missing_bytes
        return None if size_bytes is None else max(0, size_bytes - self._blobs.get_partial_size(cid))

    def estimate_transfer(self, watch: WatchBlob) -> TransferEstimated:
        """Estimate how long the rest of a blob would take, without any network request."""
        cid, download = watch.blob, self._get_download(watch.blob)
        missing_bytes = self.estimate_missing_bytes(cid, watch.size_bytes) or 0
        if download is not None:
            missing_bytes = min(missing_bytes, watch.size_bytes - download.position)
        remaining_s = missing_bytes / self._speeds.estimate((download.peer if download else None) or watch.holder)
        if remaining_s <= NEGLIGIBLE_TRANSFER_S:
            return TransferEstimated(cid, 0.0)
        return TransferEstimated(cid, remaining_s, cid in self._fetching or cid in self._queued)

    def keep_plan(self, compressed: bytes) -> None:
        """Keep an announced plan in memory. It is stored, and charged to a quota, only if it is then fetched."""
        if (content := expand_plan_untrusted(compressed)) is not None:
            self._announced_plans.put(compute_file_cid(content), content)

    def prefetch(
        self,
        blobs: Sequence[Cid],
        sources: Sequence[PeerId],
        member: PeerId | None = None,
        upstream: Sequence[PeerId] = (),
        *,
        is_backup: bool = False,
    ) -> None:
        """Queue a background fetch, as `FetchBlobs` describes it. If the queue is full, the new request is dropped.

        Blobs that were evicted from this machine are not fetched again.
        """
        for cid in blobs:
            if not self._blobs.has(cid) and self._blobs.get_removal(cid) is None:
                item = _Prefetch(cid, tuple(sources), member, tuple(upstream), is_backup, trio.current_time())
                try:
                    self._send_channel.send_nowait(item)
                except trio.WouldBlock:
                    log.warning("blob not replicated: the fetch queue is full", blob=cid)
                else:
                    if not is_backup:
                        self._queued[cid] = item

    async def require(
        self,
        blobs: Sequence[Cid],
        sources: Sequence[PeerId],
        return_s: float = 0.0,
        member: PeerId | None = None,
        size_bytes: int = 0,
    ) -> None:
        """Wait until all the blobs are stored locally and intact.

        Wait up to `return_s` seconds for disconnected members, because a member that is restarting may have the only
        copy. Sources that are online always get at least REJOIN_S_MAX to reconnect. Given the `size_bytes` of a
        large blob, nearby members share its download.

        Raise TryLater if no reachable peer has a blob or the transfer stalls, QuotaExceeded if the member's quota is
        used up, and UserError on a disk error.
        """
        waited_s = 0.0  # excludes the transfers, so that a long one also survives a restart of its source
        with trio.move_on_after(STALL_TIMEOUT_S) as stall_timeout:
            try:
                for cid in blobs:
                    self._stall_timeouts[stall_timeout] = cid
                    while not await self._ensure_present(cid, tuple(sources), member, size_bytes):
                        started_at = trio.current_time() - waited_s
                        if not await self._wait_for_reconnect(sources, started_at, return_s):
                            hint = "try again when more peers are connected"
                            removal = self._blobs.get_removal(cid)
                            eviction_detail = (
                                ""
                                if removal is None
                                else f", which was evicted from this machine {format_removal(removal)}"
                            )
                            raise TryLater(f"no reachable peer has blob {cid}{eviction_detail}", hint)
                        waited_s = trio.current_time() - started_at
            finally:
                self._stall_timeouts.pop(stall_timeout, None)
        if stall_timeout.cancelled_caught:
            raise TryLater(
                f"the blob transfer stalled for {STALL_TIMEOUT_S:g} s", "check the connections with `coterie peer list`"
            )

    async def pass_through(self, cid: Cid, sources: Sequence[PeerId]) -> AsyncGenerator[bytes]:
        """Yield a blob from other members, without storing it. Raise TryLater.

        The last chunk comes only once the whole is verified, so the caller must use nothing before the end.
        """
        hasher = create_hasher_for(cid)
        held = b""
        try:
            async with aclosing(BlobDownload(self._network, cid).stream(self._rank_peers(sources))) as chunks:
                async for chunk in chunks:
                    hasher.update(chunk)
                    if held:
                        yield held
                    held = chunk
        except Unreachable:
            raise TryLater(f"no reachable peer has blob {cid}", "try again when more peers are connected") from None
        if hasher.cid() != cid:
            raise TryLater(f"blob {cid} arrived damaged", "run `coterie store verify` on the other machines")
        yield held

    async def has_expired(self, cid: Cid, sources: Iterable[PeerId]) -> bool:
        """Return whether a blob was evicted here and no other member has it. The caller must limit the time.

        A source that is disconnected may still have it, unless it has been removed from the coterie.
        """
        if self._blobs.get_removal(cid) is None:
            return False
        members = set(self._members())
        if self._find_disconnected(members.intersection(sources)):
            return False
        for peer in sorted(members & self._network.connected()):
            if await wait_until_stored(self._network, peer, AwaitRequest(cid)):
                return False
        return True

    async def _wait_for_reconnect(self, sources: Sequence[PeerId], started_at: float, return_s: float) -> bool:
        """Wait for a disconnected peer to reconnect. Return False on timeout or if there is no peer to wait for."""
        disconnected = self._find_disconnected(self._members()) if return_s else set[PeerId]()
        rejoining = {peer for peer in self._find_disconnected(sources) if self._is_alive(peer)}
        deadline = started_at + max(return_s, REJOIN_S_MAX if rejoining else 0.0)
        return await self._wait_for_any(disconnected | rejoining, deadline)

    async def _wait_for_any(self, awaited: set[PeerId], deadline: float) -> bool:
        while awaited and trio.current_time() < deadline:
            await trio.sleep(CONNECTION_POLL_S)  # the network has no notification for new connections
            if awaited & self._network.connected():
                return True
        return False

    def _find_disconnected(self, peers: Iterable[PeerId]) -> set[PeerId]:
        return set(peers) - self._network.connected() - {self._network.peer_id}

    async def run(self) -> None:
        """Process the background queue until cancelled."""
        async with trio.open_nursery() as nursery:
            for _ in range(CONCURRENT_FETCHES_MAX):
                nursery.start_soon(self._process_queue)

    async def _process_queue(self) -> None:
        async for cid, sources, member, upstream, is_backup, queued_at in self._receive_channel.clone():
            try:
                if is_backup and await self._is_stored_by_any(cid, upstream, queued_at + REJOIN_S_MAX):
                    continue
                if not await self._ensure_present(cid, sources, member):
                    log.debug("blob not replicated: no reachable peer has it", blob=cid)
            except QuotaExceeded as error:  # DiskQuotas logs one warning for this
                log.debug("blob not replicated", blob=cid, reason=error.message)
            except UserError as error:  # a disk error; the peer can do without the replica
                if (
                    trio.current_time() >= self._next_warning_at
                ):  # a full disk fails every blob, so throttle the warning
                    log.warning("cannot store replicated blobs", reason=str(error))
                    self._next_warning_at = trio.current_time() + WARNING_INTERVAL_S
            finally:
                self._queued.pop(cid, None)

    async def _is_stored_by_any(self, cid: Cid, peers: Sequence[PeerId], connect_deadline: float) -> bool:
        """A machine that returns learns of a blob from the first member that it reaches, so wait for the others."""
        with trio.move_on_after(UPSTREAM_WAIT_S_MAX):
            while peers:
                disconnected = self._find_disconnected(peers)
                for peer in peers:
                    is_online = peer not in disconnected or self._is_alive(peer)
                    if is_online and await wait_until_stored(self._network, peer, AwaitRequest(cid)):
                        return True
                peers = sorted(disconnected) if await self._wait_for_any(disconnected, connect_deadline) else ()
        return False

    async def _select_nearby(self, download: BlobDownload, size_bytes: int) -> Upstream | None:
        if 0 < size_bytes < 2 * download.position:  # a nearby member may have to start from the beginning
            return None
        connected = self._network.connected()
        if (item := self._queued.get(download.cid)) is not None and item.upstream:
            peers = [peer for peer in item.upstream if peer in connected]
            return await select_expected_downloaders(self._speeds, download, item.sources[0], peers)
        peers = [peer for peer in self._members() if peer in connected]
        return await find_possible_downloaders(self._network, self._speeds, download.cid, size_bytes, peers)

    def _record_upstream_progress(self, cid: Cid, missing_bytes: int) -> None:
        self._fetching[cid].upstream_missing_bytes = missing_bytes
        self._reset_stall_timeouts(cid)

    def _get_download(self, cid: Cid) -> BlobDownload | None:
        return self._fetching[cid].download if cid in self._fetching else None

    async def _ensure_present(
        self, cid: Cid, sources: tuple[PeerId, ...], member: PeerId | None, size_bytes: int = 0
    ) -> bool:
        """Fetch a blob unless an intact copy is present, sharing one transfer among concurrent callers."""
        while not (self._blobs.touch(cid) and await self._blobs.verify(cid)):
            in_progress = self._fetching.get(cid)
            if in_progress is None:
                return await self._fetch_from_any(cid, sources, member, size_bytes)
            await in_progress.done.wait()
            if in_progress.is_stored and self._blobs.touch(cid):  # it was hashed as it arrived
                break
        return True

    async def _fetch_from_any(
        self, cid: Cid, sources: tuple[PeerId, ...], member: PeerId | None, size_bytes: int
    ) -> bool:
        fetch = self._fetching[cid] = ActiveFetch()
        try:
            if (content := self._announced_plans.peek(cid)) is not None:
                await self._store(cid, _yield_once(content), 0, member)
                fetch.is_stored = True
                return True
            fetch.is_stored = await self._fetch_from_peers(cid, self._rank_peers(sources), member, size_bytes)
            return fetch.is_stored
        finally:
            self._fetching.pop(cid).done.set()

    def _rank_peers(self, sources: Sequence[PeerId]) -> Sequence[PeerId]:
        connected = self._network.connected()
        members = sorted(self._members(), key=self._speeds.estimate, reverse=True)
        connected_peers = [peer for peer in dict.fromkeys((*sources, *members)) if peer in connected]
        if connected_peers:
            nearer = self._speeds.find_nearer(connected_peers, connected_peers[0])[:NEARER_PEERS_MAX]
            connected_peers = list(dict.fromkeys((*nearer, *connected_peers)))
        # In a large coterie, an online peer may need to be dialed first.
        unconnected_sources = [peer for peer in sources if peer not in connected]
        return (*connected_peers, *unconnected_sources)

    async def _fetch_from_peers(
        self, cid: Cid, peers: Sequence[PeerId], member: PeerId | None, size_bytes: int
    ) -> bool:
        """Fetch a blob, continuing wherever an earlier download or another peer stopped.

        If the result is wrong, any of its parts may be at fault. Each peer is then asked for the whole blob, which
        makes it verify its copy and delete a damaged one.
        """
        offset = self._blobs.get_partial_size(cid)
        download = BlobDownload(self._network, cid, offset, self._source_chunks, self._speeds.record, self._slots)
        fetch = self._fetching[cid]
        fetch.download = download
        if nearby := await self._select_nearby(download, size_bytes):
            on_report = partial(self._record_upstream_progress, cid)
            peers = await NearbyCopy(self._network, self._speeds, cid, nearby, on_report).wait(peers)
            fetch.upstream_missing_bytes = None
        try:
            await self._receive(download, peers, member)
        except Unreachable:
            return False
        except BadMessage as error:
            log.debug("blob rejected", blob=cid, peers=sorted(download.senders), reason=str(error))
        else:
            if self._source_chunks is not None and download.chunk_list:
                self._source_chunks.remember(cid, download.chunk_list)
            return True
        for peer in peers:
            if not offset and not download.chunk_list and download.senders == {peer}:
                await self._request_verification(cid, peer)  # it has just sent the whole blob
                continue
            try:
                await self._receive(BlobDownload(self._network, cid, slots=self._slots), (peer,), member)
            except (Unreachable, BadMessage) as error:
                log.debug("blob not fetched", blob=cid, peer=peer, reason=str(error))
            else:
                return True
        return False

    async def _request_verification(self, cid: Cid, peer: PeerId) -> None:
        """Make a peer verify a blob that it has sent unverified, without sending it again."""
        if self._source_chunks is not None:
            with trio.move_on_after(VERIFICATION_WAIT_S_MAX):
                await wait_until_stored(self._network, peer, AwaitRequest(cid))

    async def _receive(self, download: BlobDownload, peers: Sequence[PeerId], member: PeerId | None) -> None:
        self._fetching[download.cid].download = download
        try:
            async with trio.open_nursery() as nursery:
                if len(peers) > 1:
                    nursery.start_soon(seek_faster_holder, self._network, self._speeds, download, peers)
                await self._store(download.cid, download.stream(peers), download.position, member)
                nursery.cancel_scope.cancel()
        except ExceptionGroup as group:
            error = unwrap_single(group)
            raise error from error.__cause__

    async def _store(self, cid: Cid, chunks: AsyncGenerator[bytes], offset: int, member: PeerId | None) -> None:
        self.quotas.charge_partial(self._blobs, cid, None)  # the reservation covers the file during the download
        try:
            with self.quotas.open_reservation(member) as reservation:
                if offset:
                    reservation.add(offset)
                async with aclosing(chunks), aclosing(self._track_progress(cid, chunks, reservation)) as tracked:
                    await self._blobs.receive(cid, tracked, offset)
                reservation.commit(cid)
        finally:
            self.quotas.charge_partial(self._blobs, cid, member)

    async def _track_progress(
        self, cid: Cid, chunks: AsyncIterator[bytes], reservation: QuotaReservation
    ) -> AsyncGenerator[bytes]:
        """Yield the chunks, reserving quota for each and resetting the blob's stall timeouts."""
        async for chunk in chunks:
            reservation.add(len(chunk))
            self._reset_stall_timeouts(cid)
            yield chunk

    def _reset_stall_timeouts(self, cid: Cid) -> None:
        """Record the progress of a blob, which is also progress for the downloads that are queued behind it."""
        for stall_timeout, awaited in self._stall_timeouts.items():
            if awaited == cid or self._is_queued_behind(awaited, cid):
                stall_timeout.deadline = trio.current_time() + STALL_TIMEOUT_S

    def _is_queued_behind(self, cid: Cid, other: Cid) -> bool:
        download = self._get_download(cid)
        if download is None or download.queued_for is None:
            return False
        other_download = self._get_download(other)
        return other_download is not None and other_download.peer == download.queued_for


async def _yield_once(content: bytes) -> AsyncGenerator[bytes]:
    yield content


def format_removal(removal: BlobRemoval) -> str:
    """Describe when and why a blob was evicted, for example "on 2026-11-21 after 30 days"."""
    return f"on {format_rfc3339(removal.at_ms)[:10]} {removal.why}"
