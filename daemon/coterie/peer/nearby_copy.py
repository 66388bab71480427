"""Waits for a nearby member's download of a blob, unless a download from its source would finish first.

If the member's download is slow, either the source's uplink or the member's own link is the bottleneck. In the first
case, a second download would slow both. Only a probe of the source can tell the cases apart.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import structlog
import trio

from coterie.peer.blob_download import RESUME_DELAYS_S
from coterie.peer.faster_holder import UNSEEN_BYTES
from coterie.peer.fetch_server import CHUNK_BYTES, PROGRESS_INTERVAL_S
from coterie.peer.link_speeds import NEARER_FACTOR, LinkSpeeds, time_probe
from coterie.ports.network import Network, Unreachable
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import AwaitRequest, decode_progress_untrusted, encode_request

UPSTREAM_WAIT_S_MAX: Final = 600.0
"""How long to wait for other members to finish their downloads of a blob."""
SILENCE_S_MAX: Final = 3.0
"""How long a nearby member may go without reporting its progress."""
REPORTS_MAX: Final = 20
"""How many recent reports determine a member's speed."""
LATEST_REPORTS: Final = 8
"""How many determine it after a slowdown."""
SLOWDOWN_FACTOR: Final = 4.0
"""The speed of a download varies less than this while its links stay the same."""
LATENCY_S_MAX: Final = 2.0
"""A source that takes longer to send one byte has stalled."""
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


@dataclass(slots=True)
class _Neighbor:
    """An awaited member. Each report is a time and the bytes that it lacked."""

    patience: trio.CancelScope = field(default_factory=lambda: trio.move_on_after(SILENCE_S_MAX))
    comparison: trio.CancelScope = field(default_factory=trio.CancelScope)
    reports: deque[tuple[float, int]] = field(default_factory=lambda: deque(maxlen=REPORTS_MAX))
    peak_bytes_per_s: float = 0.0

    def record(self, missing_bytes: int) -> None:
        # Verifying a complete blob takes time, during which only the connection sends keepalives.
        self.patience.relative_deadline = SILENCE_S_MAX if missing_bytes else UPSTREAM_WAIT_S_MAX
        if self.reports and missing_bytes > self.reports[-1][1]:  # it has stopped waiting, and started its own download
            self.reports.clear()
        self.reports.append((trio.current_time(), missing_bytes))
        self.peak_bytes_per_s = max(self.peak_bytes_per_s, self._measure_speed(LATEST_REPORTS, 0))

    def estimate_remaining_s(self) -> float:
        """Return the least time that the member needs. Slow start or a lost packet may be holding back a chunk."""
        if len(self.reports) <= 1:
            return 0.0
        count, unseen_bytes = (LATEST_REPORTS, UNSEEN_BYTES) if self.has_slowed() else (REPORTS_MAX, CHUNK_BYTES)
        return self.reports[-1][1] / self._measure_speed(count, unseen_bytes)

    def has_slowed(self) -> bool:
        if len(self.reports) < LATEST_REPORTS:
            return False
        return SLOWDOWN_FACTOR * self._measure_speed(LATEST_REPORTS, UNSEEN_BYTES) < self.peak_bytes_per_s

    def _measure_speed(self, count: int, unseen_bytes: int) -> float:
        (first_at, first_bytes), (last_at, last_bytes) = self.reports[-min(count, len(self.reports))], self.reports[-1]
        return (first_bytes - last_bytes + unseen_bytes) / max(last_at - first_at, PROGRESS_INTERVAL_S)


class NearbyCopy:
    """One wait. `on_report` receives the number of bytes that the first awaited member still lacks."""

    def __init__(
        self, network: Network, speeds: LinkSpeeds, cid: Cid, upstream: Upstream, on_report: Callable[[int], None]
    ) -> None:
        self._network = network
        self._speeds = speeds
        self._cid = cid
        self._upstream = upstream
        self._on_report = on_report
        self._awaited = {peer: _Neighbor() for peer in upstream.peers}
        self._ranks: dict[PeerId, int] = {}
        self._is_source_stalled = False

    async def wait(self, peers: Iterable[PeerId]) -> list[PeerId]:
        """Wait, and return `peers` with the member that now has the blob first, and slow or silent ones last.

        Any member's copy ends the wait. They are given up in order, because the next one may take over the download.
        """
        with trio.move_on_after(UPSTREAM_WAIT_S_MAX):
            async with trio.open_nursery() as nursery:
                for peer in self._awaited:
                    nursery.start_soon(self._follow, peer, nursery.cancel_scope)
                if size_bytes := self._upstream.missing_bytes:
                    for neighbor in list(self._awaited.values()):
                        with neighbor.comparison:
                            await self._wait_until_source_is_faster(neighbor, size_bytes)
                            neighbor.patience.cancel()
        return sorted(peers, key=lambda peer: self._ranks.get(peer, 0))

    async def _follow(self, peer: PeerId, wait: trio.CancelScope) -> None:
        def record(missing_bytes: int) -> None:
            neighbor.record(missing_bytes)
            if peer == next(iter(self._awaited)):
                self._on_report(missing_bytes)

        neighbor, request = self._awaited[peer], AwaitRequest(self._cid, self._upstream.missing_bytes or 0)
        with neighbor.patience:
            if await wait_until_stored(self._network, peer, request, record):
                self._ranks[peer] = -1
                wait.cancel()
        if neighbor.patience.cancelled_caught:
            self._ranks[peer] = 1
        self._awaited.pop(peer).comparison.cancel()

    async def _wait_until_source_is_faster(self, neighbor: _Neighbor, size_bytes: int) -> None:
        """Compare at doubling intervals, because a link can change and one measurement can be disturbed."""
        expected_s, pause_s = size_bytes / self._speeds.estimate_best(self._upstream.source), SILENCE_S_MAX
        neighbor.reports.clear()  # so far, it may have repeated the reports of an earlier member
        await trio.sleep(expected_s / NEARER_FACTOR)  # the source verifies a blob before the member makes progress
        while True:
            if neighbor.estimate_remaining_s() <= NEARER_FACTOR * expected_s:
                await trio.sleep(PROGRESS_INTERVAL_S)
                continue
            try:
                if await self._is_source_faster(neighbor, size_bytes):
                    return
            except Unreachable as error:
                log.debug("speed not measured", blob=self._cid, peer=self._upstream.source, reason=str(error))
            await trio.sleep(pause_s)
            pause_s *= 2

    async def _is_source_faster(self, neighbor: _Neighbor, size_bytes: int) -> bool:
        was_stalled, self._is_source_stalled = self._is_source_stalled, True
        latency_s = await time_probe(self._network, self._upstream.source, self._cid, 1)
        self._is_source_stalled = False
        if was_stalled or latency_s > LATENCY_S_MAX:  # that has stalled the member too, which needs time to resume
            await trio.sleep(RESUME_DELAYS_S[-1])
            neighbor.reports.clear()
            return False
        for divisor in PROBE_DIVISORS:
            probe_s = await time_probe(self._network, self._upstream.source, self._cid, size_bytes // divisor)
            remaining_s = neighbor.estimate_remaining_s()
            if divisor * probe_s < remaining_s:
                return True
            # Jitter and slow start distort a small probe. A source that was fast a moment ago is worth a larger one.
            overhead_s = 2 * latency_s if neighbor.has_slowed() else latency_s
            if NEARER_FACTOR * divisor * (probe_s - overhead_s) >= remaining_s:
                break
        return False
