"""The download of one blob: resumes after interruptions, changes peers, and reuses parts of stored source trees."""

from bisect import bisect_right
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

import structlog
import trio

from coterie.node.ports.blobs import SourceChunks, StoredChunk
from coterie.node.ports.network import Network, Unreachable
from coterie.node.transfer.download_slots import DownloadSlots
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.chunk_list import CHUNK_LIST_BYTES_MAX, Chunk, decode_chunk_list_untrusted
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import (
    RANGES_MAX,
    BlobRequest,
    ChunkListRequest,
    Progress,
    RangesRequest,
    encode_request,
)

RESUME_DELAYS_S: Final = (0.5, 1.0, 2.0, 4.0)
"""The delays before returning to a peer whose transfer was interrupted. Any progress restarts the sequence."""
HEAD_BYTES: Final = 128 * 1024
"""How much of a source tree is requested before its chunk list, so that a small one takes only one round trip."""
COPY_BYTES_MAX: Final = 1024 * 1024
"""How many stored bytes are read at once."""
COPIES_PER_REQUEST_MAX: Final = 64
"""Limits the copying during one response. The server aborts a response that is not read for some seconds."""
SAMPLE_BYTES: Final = 1024 * 1024
"""How much is downloaded for each measurement of the speed."""

log = structlog.get_logger(__name__)


class _Segment(NamedTuple):
    """A range of the blob. It is copied from `stored`, or downloaded if that is empty."""

    start: int
    end: int
    stored: list[StoredChunk]


class _Redirected(Exception):
    """Ends the response of a slow sender, so that the download continues with `peer`."""

    def __init__(self, peer: PeerId) -> None:
        super().__init__(peer)
        self.peer = peer


class BlobDownload:
    """Produces the bytes of a blob from `position` on. The caller must verify them against the CID.

    With `source_chunks`, only the parts of a source tree that no stored tree has are downloaded. The sender then does
    not hash the blob as well, so the caller must make it do so if the result is wrong. `on_speed` receives
    measurements in bytes per second. `slots` is shared with the other downloads.
    """

    def __init__(
        self,
        network: Network,
        cid: Cid,
        position: int = 0,
        source_chunks: SourceChunks | None = None,
        on_speed: Callable[[PeerId, float], None] = lambda peer, speed: None,
        slots: DownloadSlots | None = None,
    ) -> None:
        self._network = network
        self._slots = DownloadSlots() if slots is None else slots
        self._source_chunks = source_chunks
        self._plans: dict[PeerId, Sequence[_Segment]] = {}
        """The segments according to each peer that was asked. They are empty if the peer sent no chunk list."""
        self._segments: Sequence[_Segment] = ()
        self._received_bytes = 0
        self._on_speed = on_speed
        self._sample_start = 0.0, 0, position
        """The time, the received bytes and the position."""
        self._next_peer: PeerId | None = None
        self._read_scope = trio.CancelScope()
        self.peer: PeerId | None = None
        """The peer that is being asked."""
        self.queued_for: PeerId | None = None
        """The peer that will be asked once it has a free slot."""
        self.cid = cid
        self.position = position
        self.chunk_list = b""
        self.senders = set[PeerId]()
        """The peers that have contributed to the result."""

    def count_missing_bytes(self) -> int | None:
        """Return how many bytes remain to be downloaded, or None if no chunk list has arrived."""
        if not self._segments:
            return None
        missing = (segment for segment in self._segments if not segment.stored and segment.end > self.position)
        return sum(segment.end - max(segment.start, self.position) for segment in missing)

    async def prepare(self, peer: PeerId) -> None:
        """Request only the chunk list, so that `count_missing_bytes` has a result before the transfer starts."""
        if self._source_chunks is not None:
            self._segments = self._plans[peer] = await self._plan(peer, self._source_chunks)

    def redirect(self, sender: PeerId, peer: PeerId) -> None:
        """Continue with `peer` if `sender` is still being asked. If `peer` fails, `sender` is asked again."""
        if self.peer == sender:
            self._next_peer = peer
            self._read_scope.cancel()

    async def stream(self, peers: Iterable[PeerId], search_deadline: float = inf) -> AsyncGenerator[bytes]:
        """Yield the bytes, trying the peers in order. Raise Unreachable if none completes the transfer.

        Give up at `search_deadline` unless a peer has been found. Public relays limit the data per connection, so they
        interrupt every large transfer.
        """
        queue = deque((peer, 0) for peer in peers)
        failure = Unreachable("no peer to download from")
        while queue and (self.senders or trio.current_time() <= search_deadline):
            peer, retries = queue.popleft()
            if retries:
                await trio.sleep(RESUME_DELAYS_S[retries - 1])
            await self._wait_for_slot(peer)
            received_bytes, self._next_peer = self._received_bytes, None
            self.peer, self._sample_start = peer, (trio.current_time(), received_bytes, self.position)
            try:
                async with aclosing(self._read_from(peer)) as chunks:
                    while (chunk := await self._read_unless_redirected(chunks)) is not None:
                        self.position += len(chunk)
                        self._measure_speed(peer)
                        yield chunk
            except _Redirected as redirection:
                queue.extendleft(((peer, 0), (redirection.peer, 0)))
            except Unreachable as error:
                log.debug("blob not fetched", blob=self.cid, peer=peer, position=self.position, reason=str(error))
                failure = error
                if self._received_bytes > received_bytes:
                    queue.appendleft((peer, 1))
                elif 0 < retries < len(RESUME_DELAYS_S):
                    queue.append((peer, retries + 1))
            else:
                self.senders.add(peer)
                return
            finally:
                self._slots.release(peer)
        raise failure

    async def _wait_for_slot(self, peer: PeerId) -> None:
        self.peer = None  # a download that waits must not look like a frozen one
        self.queued_for = peer
        await self._slots.acquire(peer)
        self.queued_for = None

    async def _read_unless_redirected(self, chunks: AsyncIterator[bytes]) -> bytes | None:
        while self._next_peer is None:
            with trio.CancelScope() as self._read_scope:
                return await anext(chunks, None)
        raise _Redirected(self._next_peer)

    def _measure_speed(self, peer: PeerId) -> None:
        """Report the speed of each sample, unless most of its bytes were copied from stored trees."""
        now, (started_at, received_bytes, position) = trio.current_time(), self._sample_start
        if (sample_bytes := self._received_bytes - received_bytes) >= SAMPLE_BYTES:
            if now > started_at and 2 * sample_bytes >= self.position - position:
                self._on_speed(peer, sample_bytes / (now - started_at))
            self._sample_start = now, self._received_bytes, self.position

    async def _read_from(self, peer: PeerId) -> AsyncGenerator[bytes]:
        if self._source_chunks is not None:
            is_first_request = not self.position
            if is_first_request:
                request = BlobRequest(self.cid, 0, HEAD_BYTES, is_unverified=True, is_tree_head=True)
                head = bytearray()
                async with self._network.fetch(peer, encode_request(request)) as chunks:
                    async for chunk in chunks:
                        head += chunk[: HEAD_BYTES - len(head)]
                        yield self._count(peer, chunk)
                if self.position != HEAD_BYTES:  # the peer has sent the whole blob
                    return
                if not self._source_chunks.is_tree(bytes(head)):
                    self._plans[peer] = ()
            if peer not in self._plans:
                self._plans[peer] = await self._plan(peer, self._source_chunks)
            self._segments = self._plans[peer]
            while batch := list(self._select_batch()):
                async with aclosing(self._read_batch(peer, batch, self._source_chunks)) as chunks:
                    async for chunk in chunks:
                        yield chunk
            if self._segments:
                return
        async with self._network.fetch(peer, encode_request(BlobRequest(self.cid, self.position))) as chunks:
            async for chunk in chunks:
                yield self._count(peer, chunk)

    def _count(self, peer: PeerId, data: bytes) -> bytes:
        self.senders.add(peer)
        self._received_bytes += len(data)
        return data

    async def _plan(self, peer: PeerId, source_chunks: SourceChunks) -> Sequence[_Segment]:
        """Return what to copy and what to download, or nothing if `peer` has no chunk list for the blob."""
        encoded = bytearray()
        try:
            async with self._network.fetch(peer, encode_request(ChunkListRequest(self.cid))) as parts:
                async for part in parts:
                    encoded += part
                    if len(encoded) > CHUNK_LIST_BYTES_MAX:
                        raise BadMessage("the chunk list is too long")
            chunks = await trio.to_thread.run_sync(decode_chunk_list_untrusted, bytes(encoded))
        except (Unreachable, BadMessage) as error:  # usually an older peer, or a blob that is not a source tree
            log.debug("no chunk list", blob=self.cid, peer=peer, reason=str(error))
            return ()
        self.chunk_list = bytes(encoded)
        self.senders.add(peer)
        return await trio.to_thread.run_sync(_build_segments, chunks, await source_chunks.find(chunks))

    def _select_batch(self) -> Iterator[_Segment]:
        """Yield the next segments, as many as one request can cover."""
        ranges = copies = 0
        index = bisect_right(self._segments, self.position, key=lambda segment: segment.end)
        while index < len(self._segments) and ranges < RANGES_MAX and copies < COPIES_PER_REQUEST_MAX:
            segment = self._segments[index]
            yield segment
            index, ranges, copies = index + 1, ranges + (not segment.stored), copies + bool(segment.stored)

    async def _read_batch(
        self, peer: PeerId, batch: Sequence[_Segment], source_chunks: SourceChunks
    ) -> AsyncGenerator[bytes]:
        """Yield the segments. If a stored one cannot be read, discard the plan and stop."""
        starts = [(max(segment.start, self.position), segment) for segment in batch if not segment.stored]
        request = RangesRequest(self.cid, tuple((start, segment.end - start) for start, segment in starts))
        fetch = self._network.fetch(peer, encode_request(request)) if request.ranges else aclosing(_read_nothing())
        async with fetch as response:
            unread = b""
            for segment in batch:
                if segment.stored:
                    data = await source_chunks.read(segment.stored)
                    if data is None or len(data) != segment.end - segment.start:
                        self._segments = self._plans[peer] = ()
                        return
                    yield data[self.position - segment.start :]
                while (length := segment.end - self.position) > 0:
                    unread = unread or await _read_more(peer, response)
                    data, unread = unread[:length], unread[length:]
                    yield self._count(peer, data)
            await anext(response, b"")  # read the end, so that the stream closes cleanly


@dataclass(slots=True)
class ActiveFetch:
    """The state of a blob that this machine is fetching."""

    done: trio.Event = field(default_factory=trio.Event)
    is_stored: bool = False
    """Whether the fetch has succeeded, which implies that the blob was verified."""
    download: BlobDownload | None = None
    upstream_missing_bytes: int | None = None
    """While this machine waits for a nearby member, what that member still lacks."""

    def get_progress(self, size_bytes: int) -> Progress:
        """Return the report for members that await the blob. `size_bytes` is used if there is no chunk list."""
        if self.upstream_missing_bytes is not None:
            return Progress(self.upstream_missing_bytes, is_waiting=True)
        if self.download is None:
            return Progress(size_bytes, is_waiting=True)
        if (missing_bytes := self.download.count_missing_bytes()) is None:
            missing_bytes = max(0, size_bytes - self.download.position)
        return Progress(missing_bytes, is_waiting=self.download.peer is None)


async def _read_nothing() -> AsyncGenerator[bytes]:
    yield b""


async def _read_more(peer: PeerId, response: AsyncIterator[bytes]) -> bytes:
    if data := await anext(response, b""):
        return data
    raise Unreachable(f"{peer} sent less than was requested")


def _build_segments(chunks: Sequence[Chunk], locations: dict[bytes, StoredChunk]) -> list[_Segment]:
    """Merge adjacent chunks that are all missing or all stored."""
    segments = list[_Segment]()
    for chunk in chunks:
        stored, last = locations.get(chunk.digest), segments[-1] if segments else None
        if last is None or bool(last.stored) != bool(stored) or (stored and chunk.end - last.start > COPY_BYTES_MAX):
            last = _Segment(chunk.start, chunk.end, [])
            segments.append(last)
        if stored:
            last.stored.append(stored)
        segments[-1] = _Segment(last.start, chunk.end, last.stored)
    return segments
