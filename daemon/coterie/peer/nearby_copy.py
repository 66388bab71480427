"""Waits for a nearby member's download of a blob, unless a download from its source would finish first.

If the member's download is slow, either the source's uplink or the member's own link is the bottleneck. In the first
case, a second download would slow both. Only a probe of the source can tell the cases apart.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import structlog
import trio

from coterie.peer.fetch_server import CHUNK_BYTES, PROGRESS_INTERVAL_S
from coterie.peer.link_speeds import NEARER_FACTOR, LinkSpeeds
from coterie.ports.network import Network, Unreachable
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import AwaitRequest, BlobRequest, decode_progress_untrusted, encode_request

UPSTREAM_WAIT_S_MAX: Final = 600.0
"""How long to wait for other members to finish their downloads of a blob."""
SILENCE_S_MAX: Final = 3.0
"""How long a nearby member may go without reporting its progress."""
REPORTS_MAX: Final = 20
"""How many recent reports determine a member's speed."""
PROBE_DIVISORS: Final = (256, 64, 16)
"""The blob's size divided by that of each probe. A larger one is sent only if latency has dominated the last."""

log = structlog.get_logger(__name__)


class Upstream(NamedTuple):
    """The `peers` that download a blob from `source`. `missing_bytes` is what this machine lacks, if that is known."""

    source: PeerId
    peers: tuple[PeerId, ...]
    missing_bytes: int | None = None


async def wait_until_stored(
    network: Network, peer: PeerId, request: AwaitRequest, on_report: Callable[[int], None] = lambda missing: None
) -> bool:
    """Return whether `peer` has a blob or completes its download. The caller must limit the time."""
    try:
        async with network.fetch(peer, encode_request(request)) as reports:
            async for data in reports:
                on_report(decode_progress_untrusted(data))
    except Unreachable as error:  # older releases reject the request
        log.debug("blob not stored by another member", blob=request.blob, peer=peer, reason=str(error))
        return False
    return True


class NearbyCopy:
    """One wait. `on_report` receives the number of bytes that the awaited member still lacks."""

    def __init__(
        self, network: Network, speeds: LinkSpeeds, cid: Cid, upstream: Upstream, on_report: Callable[[int], None]
    ) -> None:
        self._network = network
        self._speeds = speeds
        self._cid = cid
        self._upstream = upstream
        self._on_report = on_report
        self._reports = deque[tuple[float, int]](maxlen=REPORTS_MAX)
        """The time and the missing bytes."""

    async def wait(self, peers: Iterable[PeerId]) -> list[PeerId]:
        """Wait, and return `peers` with the member that now has the blob first, and slow or silent ones last."""
        ranks: dict[PeerId, int] = {}
        with trio.move_on_after(UPSTREAM_WAIT_S_MAX):
            for peer in self._upstream.peers:
                ranks[peer] = 1
                with trio.move_on_after(SILENCE_S_MAX) as patience:
                    if await self._follow(peer, patience):
                        ranks[peer] = -1
                        break
                    del ranks[peer]
        return sorted(peers, key=lambda peer: ranks.get(peer, 0))

    async def _follow(self, peer: PeerId, patience: trio.CancelScope) -> bool:
        def record(missing_bytes: int) -> None:
            # Verifying a complete blob takes time, during which only the connection sends keepalives.
            patience.relative_deadline = SILENCE_S_MAX if missing_bytes else UPSTREAM_WAIT_S_MAX
            self._reports.append((trio.current_time(), missing_bytes))
            self._on_report(missing_bytes)

        self._reports.clear()
        size_bytes = self._upstream.missing_bytes or 0
        async with trio.open_nursery() as nursery:
            if size_bytes:
                nursery.start_soon(self._cancel_if_source_is_faster, patience, size_bytes)
            is_stored = await wait_until_stored(self._network, peer, AwaitRequest(self._cid, size_bytes), record)
            nursery.cancel_scope.cancel()
        return is_stored

    async def _cancel_if_source_is_faster(self, patience: trio.CancelScope, size_bytes: int) -> None:
        """Compare at doubling intervals, because a link can change and one measurement can be disturbed."""
        started_at, expected_s = trio.current_time(), size_bytes / self._speeds.estimate(self._upstream.source)
        await trio.sleep(expected_s / NEARER_FACTOR)  # the source verifies a blob before the member makes progress
        while True:
            if self._estimate_remaining_s() <= NEARER_FACTOR * expected_s:
                await trio.sleep(PROGRESS_INTERVAL_S)
                continue
            try:
                if await self._is_source_faster(size_bytes):
                    patience.cancel()
            except Unreachable as error:
                log.debug("speed not measured", blob=self._cid, peer=self._upstream.source, reason=str(error))
            await trio.sleep(trio.current_time() - started_at)

    def _estimate_remaining_s(self) -> float:
        """Return the least time that the member needs at its recent speed. It may be about to complete a chunk."""
        if not self._reports:
            return 0.0
        (first_at, first_bytes), (last_at, last_bytes) = self._reports[0], self._reports[-1]
        return (last_at - first_at) * last_bytes / (max(0, first_bytes - last_bytes) + CHUNK_BYTES)

    async def _is_source_faster(self, size_bytes: int) -> bool:
        latency_s = await self._time_probe(size_bytes, 1)
        for divisor in PROBE_DIVISORS:
            probe_s = await self._time_probe(size_bytes, size_bytes // divisor)
            remaining_s = self._estimate_remaining_s()
            if divisor * probe_s < remaining_s:
                return True
            if NEARER_FACTOR * divisor * (probe_s - latency_s) >= remaining_s:
                break
        return False

    async def _time_probe(self, size_bytes: int, length: int) -> float:
        # At offset 0, the source would first verify the blob. An old peer ignores the length, and sends all the rest.
        request, started_at = BlobRequest(self._cid, size_bytes - length, length), trio.current_time()
        async with self._network.fetch(self._upstream.source, encode_request(request)) as chunks:
            async for _ in chunks:
                pass
        return trio.current_time() - started_at
