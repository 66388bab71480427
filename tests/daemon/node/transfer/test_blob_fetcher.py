"""Tests that each blob is fetched once, from a peer that has the correct content."""

import hashlib
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock, wait_all_tasks_blocked

from coterie.node.ports.blobs import BlobRemoval
from coterie.node.ports.network import Unreachable
from coterie.node.transfer.blob_fetcher import (
    CONCURRENT_FETCHES_MAX,
    QUEUED_FETCHES_MAX,
    REJOIN_S_MAX,
    STALL_TIMEOUT_S,
    BlobFetcher,
)
from coterie.node.transfer.disk_quotas import DiskQuotas, QuotaExceeded
from coterie.node.transfer.download_slots import DOWNLOADS_PER_PEER_MAX
from coterie.system.disk import DiskFailed
from coterie_protocols.encoding import Cid, blob_cid_from_digest
from coterie_protocols.errors import TryLater
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import BlobRequest, decode_request_untrusted
from protocols.builders import key
from simulation.memory_files import MemoryFiles
from support.peer_harness import FakeNetwork

ME, FIRST, SECOND, THIRD = (key(number).peer_id for number in (1, 2, 3, 4))
DATA = b"a source tree"


def compute_cid(data: bytes) -> Cid:
    return blob_cid_from_digest(hashlib.sha256(data).digest())


CID = compute_cid(DATA)


class FakeRemoteBlobs:
    """The blobs of other peers. Responses are delayed until `gate` is set."""

    def __init__(self) -> None:
        self.held: dict[PeerId, dict[Cid, bytes]] = {}
        self.gate = trio.Event()
        self.gate.set()
        self.concurrent = self.concurrent_max = 0
        self.interrupting: set[PeerId] = set()
        self.unresumable: set[PeerId] = set()
        self.pause_s = 0.0

    @asynccontextmanager
    async def respond(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        decoded = decode_request_untrusted(request)
        assert isinstance(decoded, BlobRequest)
        self.concurrent += 1
        self.concurrent_max = max(self.concurrent, self.concurrent_max)
        try:
            await self.gate.wait()
            if decoded.blob not in self.held.get(peer, {}):
                raise Unreachable(f"{peer} refused: no such blob here")
            if decoded.offset and peer in self.unresumable:
                raise Unreachable(f"{peer} is gone")
            async with aclosing(self._chunks(peer, self.held[peer][decoded.blob][decoded.offset :])) as chunks:
                yield chunks
        finally:
            self.concurrent -= 1

    async def _chunks(self, peer: PeerId, data: bytes) -> AsyncGenerator[bytes]:
        for offset in range(0, len(data), 4):
            await trio.sleep(self.pause_s)
            yield data[offset : offset + 4]
            if peer in self.interrupting:
                raise Unreachable(f"{peer} broke off")


class Harness:
    def __init__(self, members: Sequence[PeerId] = (ME, FIRST, SECOND, THIRD)) -> None:
        self.files, self.stores, self.network = MemoryFiles(), FakeRemoteBlobs(), FakeNetwork(ME)
        self.network.connected_peers = set(members) - {ME}
        self.network.responder = self.stores.respond
        self.alive = set(members)
        self.quotas = DiskQuotas(Path(":memory:"), ME, 2 * len(DATA), lambda member: 0)
        self.copies = BlobFetcher(self.files, self.network, lambda: members, self.alive.__contains__, self.quotas)


@pytest.fixture
def harness() -> Harness:
    return Harness()


async def test_local_blob_is_not_fetched(harness: Harness) -> None:
    harness.files.put(DATA)
    await harness.copies.require((CID,), (FIRST,))
    harness.copies.prefetch((CID,), (FIRST,))
    assert not harness.network.fetches


async def test_announced_plan_is_stored_only_when_needed_and_without_a_request(harness: Harness) -> None:
    harness.copies.keep_plan(zlib.compress(DATA))
    assert not harness.files.has(CID)
    await harness.copies.require((CID,), (FIRST,), member=FIRST)
    assert (harness.files.blob(CID), harness.network.fetches) == (DATA, [])


async def test_announced_plan_counts_against_the_quota(harness: Harness) -> None:
    harness.copies.keep_plan(zlib.compress(3 * DATA))
    with pytest.raises(QuotaExceeded):
        await harness.copies.require((compute_cid(3 * DATA),), (FIRST,), member=FIRST)


@pytest.mark.parametrize("compressed", [DATA, zlib.compress(DATA)[:-1], zlib.compress(bytes(2**20))], ids=len)
async def test_malformed_or_oversized_announced_plan_is_ignored(harness: Harness, compressed: bytes) -> None:
    harness.stores.held = {FIRST: {CID: DATA}}
    harness.copies.keep_plan(compressed)
    await harness.copies.require((CID,), (FIRST,))
    assert harness.network.fetches == [FIRST]


async def test_named_source_is_tried_before_other_members(harness: Harness) -> None:
    harness.stores.held = {SECOND: {CID: DATA}}
    await harness.copies.require((CID,), (THIRD,))
    assert harness.files.blob(CID) == DATA
    assert harness.network.fetches == [THIRD, FIRST, SECOND]


async def test_concurrent_requests_share_one_fetch(harness: Harness) -> None:
    harness.stores.held = {FIRST: {CID: DATA}}
    harness.stores.gate = trio.Event()
    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(harness.copies.require, (CID,), (FIRST,))
        await wait_all_tasks_blocked()
        harness.stores.gate.set()
    assert harness.network.fetches == [FIRST]


async def test_waiter_takes_over_when_the_first_requester_is_cancelled(harness: Harness) -> None:
    harness.stores.held = {FIRST: {CID: DATA}}
    harness.stores.gate = trio.Event()
    scope = trio.CancelScope()

    async def ask_first() -> None:
        with scope:
            await harness.copies.require((CID,), (FIRST,))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask_first)
        await wait_all_tasks_blocked()
        nursery.start_soon(harness.copies.require, (CID,), (FIRST,))
        await wait_all_tasks_blocked()
        scope.cancel()
        await wait_all_tasks_blocked()
        harness.stores.gate.set()
    assert harness.files.blob(CID) == DATA
    assert harness.network.fetches == [FIRST, FIRST]


@pytest.mark.parametrize("wrong", [b"other bytes", b"", DATA[:-1]])
async def test_wrong_content_is_rejected_and_another_source_is_tried(harness: Harness, wrong: bytes) -> None:
    harness.stores.held = {FIRST: {CID: wrong}, SECOND: {CID: DATA}}
    await harness.copies.require((CID,), (FIRST,))
    assert harness.files.blob(CID) == DATA
    assert harness.network.fetches == [FIRST, SECOND]


async def test_unreachable_source_is_skipped(harness: Harness, autojump_clock: MockClock) -> None:
    harness.stores.held = {FIRST: {CID: DATA}, SECOND: {CID: DATA}}
    harness.stores.interrupting = harness.stores.unresumable = {FIRST}
    await harness.copies.require((CID,), (FIRST,))
    assert harness.files.blob(CID) == DATA
    assert harness.network.fetches[-1] == SECOND


async def test_interrupted_transfer_resumes_at_its_offset(harness: Harness, autojump_clock: MockClock) -> None:
    harness.stores.held = {FIRST: {CID: DATA}}
    harness.stores.interrupting = {FIRST}
    await harness.copies.require((CID,), (FIRST,))
    assert harness.files.blob(CID) == DATA
    assert harness.network.fetches.count(FIRST) == len(DATA) // 4 + 2  # the last response is empty


async def test_raises_try_later_when_no_peer_has_the_blob(harness: Harness) -> None:
    with pytest.raises(TryLater) as caught:
        await harness.copies.require((CID,), ())
    assert CID in caught.value.message
    assert harness.network.fetches == [FIRST, SECOND, THIRD]


async def test_disconnected_peers_are_tried_last_and_only_if_named(harness: Harness) -> None:
    harness.network.connected_peers = {THIRD}
    harness.alive.clear()
    with pytest.raises(TryLater):
        await harness.copies.require((CID,), (FIRST,))
    assert harness.network.fetches == [THIRD, FIRST]


async def test_waits_for_an_online_source_to_reconnect(harness: Harness, autojump_clock: MockClock) -> None:
    harness.network.connected_peers = {SECOND, THIRD}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.copies.require, (CID,), (FIRST,))
        await trio.sleep(REJOIN_S_MAX * 0.9)
        harness.stores.held = {FIRST: {CID: DATA}}
        harness.network.connected_peers = {FIRST}
    assert harness.files.blob(CID) == DATA


async def test_wait_for_an_online_source_times_out(harness: Harness, autojump_clock: MockClock) -> None:
    harness.network.connected_peers = {SECOND, THIRD}
    with trio.fail_after(REJOIN_S_MAX + 1), pytest.raises(TryLater):
        await harness.copies.require((CID,), (FIRST,))
    assert trio.current_time() >= REJOIN_S_MAX


async def test_waits_for_a_briefly_disconnected_member(harness: Harness, autojump_clock: MockClock) -> None:
    harness.stores.held = {FIRST: {CID: DATA}}
    harness.network.connected_peers = {SECOND, THIRD}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(harness.copies.require, (CID,), (), return_s=30))
        await trio.sleep(10)
        assert harness.network.fetches == [SECOND, THIRD]
        harness.network.connected_peers = {FIRST, SECOND, THIRD}
    assert harness.files.blob(CID) == DATA


async def test_long_download_survives_a_restart_of_its_source(harness: Harness, autojump_clock: MockClock) -> None:
    harness.stores.held, harness.stores.pause_s = {FIRST: {CID: DATA}}, 40.0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(harness.copies.require, (CID,), (), return_s=30))
        await trio.sleep(39)
        harness.stores.interrupting = harness.stores.unresumable = {FIRST}
        harness.network.connected_peers = {SECOND, THIRD}
        await trio.sleep(20)
        harness.stores.interrupting.clear()
        harness.network.connected_peers.add(FIRST)
    assert harness.files.blob(CID) == DATA


@pytest.mark.parametrize("connects", [True, False])
async def test_backup_waits_for_a_possible_holder_to_connect(
    harness: Harness, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, connects: bool
) -> None:
    async def confirm_if_connected(network, peer, request) -> bool:
        return peer in network.connected()

    monkeypatch.setattr("coterie.node.transfer.blob_fetcher.wait_until_stored", confirm_if_connected)
    harness.stores.held, harness.network.connected_peers = {FIRST: {CID: DATA}}, {FIRST}
    harness.copies.prefetch((CID,), (FIRST,), upstream=(SECOND,), is_backup=True)
    with trio.move_on_after(REJOIN_S_MAX + 1):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(harness.copies.run)
            await trio.sleep(2)
            if connects:
                harness.network.connected_peers.add(SECOND)
    assert harness.files.has(CID) != connects


@pytest.mark.parametrize(("position", "shares"), [(10, True), (90, False)])
async def test_nearly_complete_download_does_not_wait_for_a_nearby_member(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, position: int, shares: bool
) -> None:
    search = AsyncMock(return_value=None)
    monkeypatch.setattr("coterie.node.transfer.blob_fetcher.find_possible_downloaders", search)
    monkeypatch.setattr(MemoryFiles, "get_partial_size", lambda self, cid: position)
    monkeypatch.setattr(BlobFetcher, "_receive", AsyncMock())
    await harness.copies.require((CID,), (), size_bytes=100)
    assert search.called == shares


async def test_wait_for_a_disconnected_member_times_out(harness: Harness, autojump_clock: MockClock) -> None:
    harness.network.connected_peers = {SECOND}
    with trio.fail_after(31), pytest.raises(TryLater):
        await harness.copies.require((CID,), (), return_s=30)
    assert trio.current_time() >= 30
    harness.network.connected_peers = {FIRST, SECOND, THIRD}
    with trio.fail_after(1), pytest.raises(TryLater):
        await harness.copies.require((CID,), (), return_s=30)


async def test_stalled_source_times_out(harness: Harness, autojump_clock: MockClock) -> None:
    harness.stores.gate = trio.Event()
    start = trio.current_time()
    with pytest.raises(TryLater):
        await harness.copies.require((CID,), (FIRST,))
    assert trio.current_time() - start == STALL_TIMEOUT_S
    harness.stores.gate.set()
    harness.stores.held = {FIRST: {CID: DATA}}
    await harness.copies.require((CID,), (FIRST,))


async def test_another_transfer_does_not_delay_the_stall_timeout(harness: Harness, autojump_clock: MockClock) -> None:
    @asynccontextmanager
    async def respond(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        if decode_request_untrusted(request) == BlobRequest(CID):
            await trio.sleep_forever()
        async with harness.stores.respond(peer, request) as chunks:
            yield chunks

    other = b"an unrelated artifact"
    harness.network.responder = respond
    harness.stores.held = {SECOND: {compute_cid(other): other}}
    harness.stores.pause_s = STALL_TIMEOUT_S * 0.9
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.copies.require, (compute_cid(other),), (SECOND,))
        start = trio.current_time()
        with pytest.raises(TryLater, match="stalled"):
            await harness.copies.require((CID,), (FIRST,))
        assert trio.current_time() - start == STALL_TIMEOUT_S


async def test_progress_counts_for_every_caller_of_a_transfer(harness: Harness, autojump_clock: MockClock) -> None:
    harness.stores.held = {FIRST: {CID: DATA}}
    harness.stores.pause_s = STALL_TIMEOUT_S * 0.9
    async with trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(harness.copies.require, (CID,), (FIRST,))
    assert harness.files.blob(CID) == DATA


async def test_slow_source_does_not_time_out_while_data_arrives(harness: Harness, autojump_clock: MockClock) -> None:
    harness.stores.held = {FIRST: {CID: DATA}}
    harness.stores.pause_s = STALL_TIMEOUT_S * 0.9
    await harness.copies.require((CID,), (FIRST,))
    assert harness.files.blob(CID) == DATA
    assert trio.current_time() > 2 * STALL_TIMEOUT_S


async def test_prefetch_limits_concurrency(harness: Harness) -> None:
    blobs = {compute_cid(data): data for data in (bytes([number]) for number in range(20))}
    harness.stores.held = {FIRST: dict(blobs)}
    harness.stores.gate = trio.Event()
    harness.copies.prefetch(tuple(blobs), (FIRST,))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.copies.run)
        await wait_all_tasks_blocked()
        harness.stores.gate.set()
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert all(map(harness.files.has, blobs))
    assert harness.stores.concurrent_max == CONCURRENT_FETCHES_MAX


async def test_excess_prefetches_are_dropped_and_logged(harness: Harness) -> None:
    cids = tuple(compute_cid(str(number).encode()) for number in range(QUEUED_FETCHES_MAX + 1))
    with capture_logs() as lines:
        harness.copies.prefetch(cids, ())
    assert [line["blob"] for line in lines] == [cids[-1]]


async def test_full_disk_fails_the_fetch_but_not_the_peer(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    other, large = compute_cid(b"other"), compute_cid(b"large")
    harness.stores.held = {FIRST: {CID: DATA, large: b"large", other: b"other"}}
    receive = harness.files.receive

    async def full(cid: Cid, chunks: AsyncIterator[bytes], offset: int) -> None:
        if cid != other:
            raise DiskFailed("cannot write below /blobs: the disk is full", "free some space")
        await receive(cid, chunks, offset)

    monkeypatch.setattr(harness.files, "receive", full)
    harness.copies.prefetch((CID, large, other), (FIRST,))
    with capture_logs() as lines:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(harness.copies.run)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert harness.files.has(other)
    assert [line["log_level"] for line in lines] == ["warning"]  # once, not for each blob
    with pytest.raises(DiskFailed):
        await harness.copies.require((CID,), (FIRST,))


async def test_nothing_is_fetched_for_a_member_over_quota(harness: Harness) -> None:
    blobs = {compute_cid(data): data for data in (DATA, DATA[::-1], DATA * 2)}
    harness.stores.held = {FIRST: blobs}
    small, other, large = blobs
    with pytest.raises(QuotaExceeded):
        await harness.copies.require((small, large), (FIRST,), member=SECOND)
    assert (harness.files.has(small), harness.files.has(large)) == (True, False)
    assert harness.quotas.get_usage(SECOND) == len(DATA)  # the rejected blob is not charged
    await harness.copies.require((other,), (FIRST,), member=SECOND)
    await harness.copies.require((large,), (FIRST,), member=THIRD)
    assert [usage.member for usage in harness.quotas.find_exhausted()] == [SECOND, THIRD]


async def test_local_user_is_not_subject_to_a_quota(harness: Harness) -> None:
    large = DATA * 9
    harness.stores.held = {FIRST: {compute_cid(large): large}}
    await harness.copies.require((compute_cid(large),), (FIRST,))
    assert harness.quotas.get_all_usage() == {}


async def test_an_evicted_blob_has_expired_only_if_no_other_member_may_have_it(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    holders: set[PeerId] = set()
    is_stored = AsyncMock(side_effect=lambda _network, peer, _request: peer in holders)
    monkeypatch.setattr("coterie.node.transfer.blob_fetcher.wait_until_stored", is_stored)
    assert not await harness.copies.has_expired(CID, (FIRST,))
    monkeypatch.setattr(MemoryFiles, "get_removal", lambda *_: BlobRemoval(1, "after 30 days"))
    assert await harness.copies.has_expired(CID, (ME, FIRST, key(9).peer_id))
    harness.network.connected_peers.remove(FIRST)
    assert not await harness.copies.has_expired(CID, (FIRST,))
    holders.add(THIRD)
    assert not await harness.copies.has_expired(CID, (SECOND,))


async def test_downloads_beyond_the_senders_limit_wait_without_stalling(
    harness: Harness, autojump_clock: MockClock
) -> None:
    """A machine with many slots requests many inputs together, and their sender rejects those beyond its limit."""
    blobs = {compute_cid(data): data for data in (b"input %d" % number for number in range(30))}
    harness.stores.held = {FIRST: dict(blobs)}
    harness.stores.pause_s = STALL_TIMEOUT_S * 0.9
    harness.network.connected_peers = {FIRST}
    async with trio.open_nursery() as nursery:
        for cid in blobs:
            nursery.start_soon(harness.copies.require, (cid,), (FIRST,))
    assert all(map(harness.files.has, blobs))
    assert harness.stores.concurrent_max == DOWNLOADS_PER_PEER_MAX


async def test_busy_sender_delays_no_other_and_cancelled_downloads_free_its_slots(
    harness: Harness, autojump_clock: MockClock
) -> None:
    blobs = {compute_cid(data): data for data in (b"input %d" % number for number in range(10))}
    harness.stores.held = {FIRST: dict(blobs), SECOND: {CID: DATA}}
    harness.stores.pause_s = 100.0
    async with trio.open_nursery() as nursery:
        for cid in blobs:
            nursery.start_soon(harness.copies.require, (cid,), (FIRST,))
        await wait_all_tasks_blocked()
        harness.stores.pause_s = 0.0
        with trio.fail_after(1):
            await harness.copies.require((CID,), (SECOND,))
        nursery.cancel_scope.cancel()
    with trio.fail_after(1):
        await harness.copies.require(tuple(blobs), (FIRST,))
