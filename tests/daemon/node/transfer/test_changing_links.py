"""Tests which member a blob comes from if a sender or an awaited member slows down or freezes."""

from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field
from random import Random

import pytest
import trio
from trio.testing import MockClock

from coterie.node.ports.network import Unreachable
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.node.transfer.link_speeds import LinkSpeeds
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import AwaitRequest, Progress, decode_request_untrusted, encode_progress
from protocols.builders import key
from simulation.memory_files import MemoryFiles, UnlimitedQuotas
from support.peer_harness import FakeNetwork

ME, ORIGIN, NEAR = (key(number).peer_id for number in (1, 2, 3))
MB = 10**6
DATA = Random(1).randbytes(8 * MB)
CID = compute_file_cid(DATA)
TICK_S = 0.05
RTT_S = {ORIGIN: 0.04, NEAR: 0.001}

Speeds = dict[float, float]
"""The speed in MB/s from each time on."""


async def tick(speeds: Speeds) -> int:
    await trio.sleep(TICK_S)
    return int(speeds[max(at for at in speeds if at <= trio.current_time())] * MB * TICK_S)


@dataclass
class Links:
    """`near_download` is set if the nearby member is still downloading the blob."""

    origin: Speeds
    near: Speeds
    near_download: Speeds | None = None
    verify_s: float = 0.0
    origin_offline: tuple[float, float] = (0, 0)
    sent: Counter[PeerId] = field(default_factory=Counter)

    async def respond(self, peer: PeerId, data: bytes) -> AsyncGenerator[bytes]:
        request = decode_request_untrusted(data)
        await trio.sleep(RTT_S[peer])
        if isinstance(request, AwaitRequest):
            missing_bytes = len(DATA)
            while missing_bytes > 0:
                yield encode_progress(Progress(missing_bytes))
                missing_bytes -= sum([await tick(self.near_download) for _ in range(10)])
            self.near_download = None
            return
        if peer == ORIGIN and self.origin_offline[0] <= trio.current_time() < self.origin_offline[1]:
            raise Unreachable("connection refused")
        if peer == NEAR and self.near_download:
            raise Unreachable("blob not found")
        await trio.sleep(0 if request.offset else self.verify_s)
        rest = memoryview(DATA)[request.offset :][: request.length]
        await trio.sleep(RTT_S[peer] * (len(rest) > 1))  # slow start
        while rest:
            if chunk := rest[: await tick(self.origin if peer == ORIGIN else self.near)]:
                rest = rest[len(chunk) :]
                self.sent[peer] += len(chunk)
                yield bytes(chunk)

    async def time_fetch(self) -> float:
        @asynccontextmanager
        async def responder(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
            async with aclosing(self.respond(peer, request)) as chunks:
                yield chunks

        network = FakeNetwork(ME)
        network.connected_peers, network.responder, network.get_rtt_s = set(RTT_S), responder, RTT_S.get
        fetcher = BlobFetcher(MemoryFiles(), network, lambda: list(RTT_S), bool, UnlimitedQuotas())
        await fetcher.require((CID,), (ORIGIN,), size_bytes=len(DATA) if self.near_download else 0)
        return trio.current_time()


@pytest.mark.parametrize("near", [{0: 0.05}, {0: 0}, {0: 4, 0.5: 0}], ids=["congested", "frozen", "frozen later"])
async def test_download_leaves_a_slow_sender(autojump_clock: MockClock, near: Speeds) -> None:
    assert await Links({0: 1}, near).time_fetch() < 13


async def test_download_returns_to_a_sender_that_recovers(autojump_clock: MockClock) -> None:
    links = Links({0: 0.2}, {0: 0, 5: 20})
    assert await links.time_fetch() < 15  # the origin would need 40 s
    assert links.sent[ORIGIN] > 0


async def test_download_stays_with_a_sender_that_verifies_the_blob(autojump_clock: MockClock) -> None:
    links = Links({0: 1}, {0: 20}, verify_s=20)
    await links.time_fetch()
    assert not links.sent[ORIGIN]


async def test_equally_slow_holder_sends_only_samples(autojump_clock: MockClock) -> None:
    links = Links({0: 0.1}, {0: 0.1})
    await links.time_fetch()
    assert links.sent[ORIGIN] < len(DATA) / 10


async def test_wait_ends_soon_after_the_nearby_member_slows_down(autojump_clock: MockClock) -> None:
    assert await Links({0: 1}, {0: 20}, near_download={0: 1, 5: 0.06}).time_fetch() < 21


@pytest.mark.parametrize("at_s", [0.5, 2, 4, 6])
@pytest.mark.parametrize(("offline_s", "resume_s"), [(1.6, 3.5), (3.6, 7.5), (7, 7.5)])
async def test_restarted_origin_is_not_blamed_on_the_nearby_member(
    autojump_clock: MockClock, at_s: float, offline_s: float, resume_s: float
) -> None:
    links = Links({0: 1}, {0: 20}, {0: 1, at_s: 0, at_s + resume_s: 1}, origin_offline=(at_s, at_s + offline_s))
    await links.time_fetch()
    assert links.sent[ORIGIN] < len(DATA) / 10


@pytest.mark.parametrize("at_s", [0.5, 2, 4, 6])
@pytest.mark.parametrize("frozen_s", [1, 2, 2.5, 3, 4, 13, 28])
async def test_frozen_origin_is_not_blamed_on_the_nearby_member(
    autojump_clock: MockClock, at_s: float, frozen_s: float
) -> None:
    speeds = {0: 1, at_s: 0, at_s + frozen_s: 1}
    links = Links(speeds, {0: 20}, near_download=speeds)
    await links.time_fetch()
    assert links.sent[ORIGIN] < len(DATA) / 10


@pytest.mark.parametrize(("measured_mb_per_s", "nearer"), [(2.5, [NEAR]), (0.5, [])], ids=["busy", "congested"])
async def test_member_with_low_latency_is_nearer_unless_it_is_slower(measured_mb_per_s: float, nearer) -> None:
    speeds = LinkSpeeds(RTT_S.get)
    speeds.record(NEAR, measured_mb_per_s * MB)
    assert speeds.find_nearer(RTT_S, ORIGIN) == nearer
