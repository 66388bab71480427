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

from coterie.node.ports.network import Network, Unreachable
from coterie.node.transfer.blob_download import RESUME_DELAYS_S
from coterie.node.transfer.faster_holder import UNSEEN_BYTES
from coterie.node.transfer.fetch_server import CHUNK_BYTES, PROGRESS_INTERVAL_S
from coterie.node.transfer.link_speeds import NEARER_FACTOR, LinkSpeeds, time_probe
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.blob_replication import rank_downloaders
from coterie_protocols.sync.requests import AwaitRequest, Progress, decode_progress_untrusted, encode_request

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
SOURCE_DELAY_S_MAX: Final = 1.0
"""A source has stalled if it needs this long to send one byte, in addition to PROBE_ROUND_TRIPS_MAX."""
PROBE_ROUND_TRIPS_MAX: Final = 4
PROBE_DIVISORS: Final = (256, 64, 16)
"""The blob's size divided by that of each probe. A larger one is sent only if latency has dominated the last."""

log = structlog.get_logger(__name__)


class Upstream(NamedTuple):
    """The `peers` that may download a blob from `source`. `missing_bytes` is what this machine lacks, if known."""

    source: PeerId
    peers: tuple[PeerId, ...]
    missing_bytes: int | None = None
    start_s: float = SILENCE_S_MAX
    """How long to wait while none of them is downloading the blob or is about to."""


async def wait_until_stored(
    network: Network, peer: PeerId, request: AwaitRequest, on_report: Callable[[Progress], None] = lambda _: None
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

    ranks_earlier: bool
    timeout: trio.CancelScope = field(default_factory=lambda: trio.move_on_after(SILENCE_S_MAX))
    is_downloading: bool = False
    is_waiting: bool = False
    reports: deque[tuple[float, int]] = field(default_factory=lambda: deque(maxlen=REPORTS_MAX))
    peak_bytes_per_s: float = 0.0

    def record(self, progress: Progress) -> None:
        missing_bytes = progress.missing_bytes
        if self.is_waiting and not progress.is_waiting:  # so far, it has repeated the reports of another member
            self.reports.clear()
        self.is_downloading, self.is_waiting = not progress.is_waiting, progress.is_waiting
        # Verifying a complete blob takes time, during which only the connection sends keepalives.
        self.timeout.relative_deadline = SILENCE_S_MAX if missing_bytes else UPSTREAM_WAIT_S_MAX
        if self.reports and missing_bytes > self.reports[-1][1]:  # the download has started over
            self.reports.clear()
        self.reports.append((trio.current_time(), missing_bytes))
        self.peak_bytes_per_s = max(self.peak_bytes_per_s, self._measure_speed(LATEST_REPORTS, 0))

    def estimate_remaining_s(self) -> float:
        """Return the least time that the member needs. Slow start or a lost packet may be holding back a chunk."""
        if len(self.reports) <= 1:
            return 0.0
        count, unseen_bytes = (LATEST_REPORTS, UNSEEN_BYTES) if self.has_slowed() else (REPORTS_MAX, CHUNK_BYTES)
        return self.reports[-1][1] / self._measure_speed(count, unseen_bytes)

    def has_stalled(self) -> bool:
        return len(self.reports) > 1 and self.reports[-2][1] == self.reports[-1][1]

    def has_slowed(self) -> bool:
        if len(self.reports) < LATEST_REPORTS:
            return False
        return SLOWDOWN_FACTOR * self._measure_speed(LATEST_REPORTS, UNSEEN_BYTES) < self.peak_bytes_per_s

    def _measure_speed(self, count: int, unseen_bytes: int) -> float:
        (first_at, first_bytes), (last_at, last_bytes) = self.reports[-min(count, len(self.reports))], self.reports[-1]
        return (first_bytes - last_bytes + unseen_bytes) / max(last_at - first_at, PROGRESS_INTERVAL_S)


class NearbyCopy:
    """One wait. `on_report` receives the number of bytes that the leader still lacks.

    The leader is a member that is downloading or, failing that, the first waiting member that ranks before this one.
    """

    def __init__(
        self, network: Network, speeds: LinkSpeeds, cid: Cid, upstream: Upstream, on_report: Callable[[int], None]
    ) -> None:
        self._network = network
        self._speeds = speeds
        self._cid = cid
        self._upstream = upstream
        self._on_report = on_report
        ranking = rank_downloaders(cid, (*upstream.peers, network.peer_id))
        own_rank = ranking.index(network.peer_id)
        self._awaited = {peer: _Neighbor(rank < own_rank) for rank, peer in enumerate(ranking) if rank != own_rank}
        self._leader: _Neighbor | None = None
        self._leader_scope = trio.CancelScope()
        self._ranks: dict[PeerId, int] = {}

    async def wait(self, peers: Iterable[PeerId]) -> list[PeerId]:
        """Wait, and return `peers` with the member that now has the blob first, and slow or silent ones last.

        Any member's copy ends the wait. They are given up in order, because the next one may take over the download.
        """
        with trio.move_on_after(UPSTREAM_WAIT_S_MAX):
            async with trio.open_nursery() as nursery:
                for peer in self._awaited:
                    nursery.start_soon(self._follow, peer, nursery.cancel_scope)
                while self._awaited:
                    with trio.CancelScope() as self._leader_scope:
                        await self._supervise(self._leader)
        return sorted(peers, key=lambda peer: self._ranks.get(peer, 0))

    async def _supervise(self, leader: _Neighbor | None) -> None:
        """Until the leader changes, give up on it if it is too slow, or on all members if none becomes the leader."""
        if leader is None:
            await trio.sleep(self._upstream.start_s)
            for neighbor in self._awaited.values():
                neighbor.timeout.cancel()
        elif size_bytes := self._upstream.missing_bytes:
            await self._wait_until_source_is_faster(leader, size_bytes)
            leader.timeout.cancel()
        await trio.sleep_forever()

    def _update_leader(self) -> None:
        downloading = (neighbor for neighbor in self._awaited.values() if neighbor.is_downloading)
        waiting = (neighbor for neighbor in self._awaited.values() if neighbor.is_waiting and neighbor.ranks_earlier)
        leader = next(downloading, None) or next(waiting, None)
        if leader is not self._leader or not self._awaited:
            self._leader = leader
            self._leader_scope.cancel()

    async def _follow(self, peer: PeerId, wait: trio.CancelScope) -> None:
        def record(progress: Progress) -> None:
            neighbor.record(progress)
            self._update_leader()
            if neighbor is self._leader:
                self._on_report(progress.missing_bytes)

        neighbor, request = self._awaited[peer], AwaitRequest(self._cid, self._upstream.missing_bytes or 0)
        with neighbor.timeout:
            if await wait_until_stored(self._network, peer, request, record):
                self._ranks[peer] = -1
                wait.cancel()
        if neighbor.timeout.cancelled_caught:
            self._ranks[peer] = 1
        del self._awaited[peer]
        self._update_leader()

    async def _wait_until_source_is_faster(self, neighbor: _Neighbor, size_bytes: int) -> None:
        """Compare at doubling intervals, because a link can change and one measurement can be disturbed."""
        source = self._upstream.source
        expected_s, pause_s = size_bytes / self._speeds.estimate_best(source), SILENCE_S_MAX
        neighbor.reports.clear()  # so far, it may have repeated the reports of an earlier leader
        compare_at = trio.current_time() + expected_s / NEARER_FACTOR  # the source first verifies the blob
        was_unreachable = False
        while True:
            await trio.sleep(PROGRESS_INTERVAL_S)
            is_due = trio.current_time() >= compare_at and neighbor.estimate_remaining_s() > NEARER_FACTOR * expected_s
            # An outage of the source must be seen while it lasts. Afterward, it looks like a slow member.
            if not (is_due or neighbor.has_stalled() or was_unreachable):
                continue
            try:
                latency_s = await time_probe(self._network, source, self._cid, 1)
                delay_s = latency_s - PROBE_ROUND_TRIPS_MAX * (self._network.get_rtt_s(source) or 0.0)
                if was_unreachable or delay_s > SOURCE_DELAY_S_MAX:
                    was_unreachable = False
                    await trio.sleep(RESUME_DELAYS_S[-1])  # the member needs time to resume
                    neighbor.reports.clear()
                elif is_due:
                    if await self._is_source_faster(neighbor, size_bytes, latency_s):
                        return
                    compare_at, pause_s = trio.current_time() + pause_s, 2 * pause_s
            except Unreachable as error:
                log.debug("speed not measured", blob=self._cid, peer=source, reason=str(error))
                was_unreachable = True
                await trio.sleep(SILENCE_S_MAX)

    async def _is_source_faster(self, neighbor: _Neighbor, size_bytes: int, latency_s: float) -> bool:
        for divisor in PROBE_DIVISORS:
            probe_s = await time_probe(self._network, self._upstream.source, self._cid, size_bytes // divisor)
            latency_s = min(latency_s, probe_s)  # its own measurement can have waited behind another member's probe
            remaining_s = neighbor.estimate_remaining_s()
            if divisor * probe_s < remaining_s:
                return True
            # Jitter and slow start distort a small probe. A source that was fast a moment ago is worth a larger one.
            overhead_s = 2 * latency_s if neighbor.has_slowed() else latency_s
            if NEARER_FACTOR * divisor * (probe_s - overhead_s) >= remaining_s:
                break
        return False
