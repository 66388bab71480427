"""Copies of blobs: fetched once, from whoever has the right bytes."""

import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock, wait_all_tasks_blocked

from coterie.peer.blob_fetcher import (
    CONCURRENT_FETCHES_MAX,
    QUEUED_FETCHES_MAX,
    REJOIN_S_MAX,
    STALL_TIMEOUT_S,
    BlobFetcher,
)
from coterie.peer.disk_quotas import DiskQuotas, QuotaExceeded
from coterie.ports.network import Unreachable
from coterie.system.disk import DiskFailed
from coterie_protocols.encoding import Cid, blob_cid_from_digest
from coterie_protocols.errors import TryLater
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import BlobRequest, decode_request_untrusted
from protocols.building import key
from simulation.memory_files import MemoryFiles
from support.peer_harness import FakeNetwork

ME, FIRST, SECOND, THIRD = (key(number).peer_id for number in (1, 2, 3, 4))
DATA = b"a source tree"


def cid_of(data: bytes) -> Cid:
    return blob_cid_from_digest(hashlib.sha256(data).digest())


CID = cid_of(DATA)


class WritableBlobs:
    """The blobs of other peers; `gate` holds every answer back until it is set."""

    def __init__(self) -> None:
        self.held: dict[PeerId, dict[Cid, bytes]] = {}
        self.gate = trio.Event()
        self.gate.set()
        self.at_once = self.most_at_once = 0
        self.breaks_off: set[PeerId] = set()
        self.dies: set[PeerId] = set()
        self.pause_s = 0.0

    @asynccontextmanager
    async def answer(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        asked = decode_request_untrusted(request)
        assert isinstance(asked, BlobRequest)
        self.at_once += 1
        self.most_at_once = max(self.at_once, self.most_at_once)
        try:
            await self.gate.wait()
            if asked.blob not in self.held.get(peer, {}):
                raise Unreachable(f"{peer} refused: no such blob here")
            if asked.offset and peer in self.dies:
                raise Unreachable(f"{peer} is gone")
            async with aclosing(self._chunks(peer, self.held[peer][asked.blob][asked.offset :])) as chunks:
                yield chunks
        finally:
            self.at_once -= 1

    async def _chunks(self, peer: PeerId, data: bytes) -> AsyncGenerator[bytes]:
        for at in range(0, len(data), 4):
            await trio.sleep(self.pause_s)
            yield data[at : at + 4]
            if peer in self.breaks_off:
                raise Unreachable(f"{peer} broke off")


class Stage:
    def __init__(self, members: Sequence[PeerId] = (ME, FIRST, SECOND, THIRD)) -> None:
        self.files, self.stores, self.network = MemoryFiles(), WritableBlobs(), FakeNetwork(ME)
        self.network.connected_peers = set(members) - {ME}
        self.network.responder = self.stores.answer
        self.alive = set(members)
        self.quotas = DiskQuotas(Path(":memory:"), ME, 2 * len(DATA), lambda member: 0)
        self.copies = BlobFetcher(self.files, self.network, lambda: members, self.alive.__contains__, self.quotas)


@pytest.fixture
def stage() -> Stage:
    return Stage()


async def test_what_is_here_is_not_fetched(stage: Stage) -> None:
    stage.files.put(DATA)
    await stage.copies.require((CID,), (FIRST,))
    stage.copies.prefetch((CID,), (FIRST,))
    assert not stage.network.fetches


async def test_the_named_source_is_asked_first_and_then_the_members(stage: Stage) -> None:
    stage.stores.held = {SECOND: {CID: DATA}}
    await stage.copies.require((CID,), (THIRD,))
    assert stage.files.blob(CID) == DATA
    assert stage.network.fetches == [THIRD, FIRST, SECOND]


async def test_a_blob_is_fetched_once_for_all_who_ask(stage: Stage) -> None:
    stage.stores.held = {FIRST: {CID: DATA}}
    stage.stores.gate = trio.Event()
    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(stage.copies.require, (CID,), (FIRST,))
        await wait_all_tasks_blocked()
        stage.stores.gate.set()
    assert stage.network.fetches == [FIRST]


async def test_who_waits_fetches_by_himself_when_the_first_asker_gives_up(stage: Stage) -> None:
    stage.stores.held = {FIRST: {CID: DATA}}
    stage.stores.gate = trio.Event()
    scope = trio.CancelScope()

    async def ask_first() -> None:
        with scope:
            await stage.copies.require((CID,), (FIRST,))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask_first)
        await wait_all_tasks_blocked()
        nursery.start_soon(stage.copies.require, (CID,), (FIRST,))
        await wait_all_tasks_blocked()
        scope.cancel()
        await wait_all_tasks_blocked()
        stage.stores.gate.set()
    assert stage.files.blob(CID) == DATA
    assert stage.network.fetches == [FIRST, FIRST]


@pytest.mark.parametrize("wrong", [b"other bytes", b"", DATA[:-1]])
async def test_wrong_bytes_are_refused_and_another_source_is_tried(stage: Stage, wrong: bytes) -> None:
    stage.stores.held = {FIRST: {CID: wrong}, SECOND: {CID: DATA}}
    await stage.copies.require((CID,), (FIRST,))
    assert stage.files.blob(CID) == DATA
    assert stage.network.fetches == [FIRST, SECOND]


async def test_a_source_that_is_gone_is_passed_over(stage: Stage, autojump_clock: MockClock) -> None:
    stage.stores.held = {FIRST: {CID: DATA}, SECOND: {CID: DATA}}
    stage.stores.breaks_off = stage.stores.dies = {FIRST}
    await stage.copies.require((CID,), (FIRST,))
    assert stage.files.blob(CID) == DATA
    assert stage.network.fetches[-1] == SECOND


async def test_an_answer_that_breaks_off_is_taken_up_where_it_ended(stage: Stage, autojump_clock: MockClock) -> None:
    stage.stores.held = {FIRST: {CID: DATA}}
    stage.stores.breaks_off = {FIRST}
    await stage.copies.require((CID,), (FIRST,))
    assert stage.files.blob(CID) == DATA
    assert stage.network.fetches == [FIRST] * (len(DATA) // 4 + 2)  # the last one finds nothing more


async def test_nobody_has_it(stage: Stage) -> None:
    with pytest.raises(TryLater) as caught:
        await stage.copies.require((CID,), ())
    assert CID in caught.value.message
    assert stage.network.fetches == [FIRST, SECOND, THIRD]


async def test_of_those_that_are_not_connected_only_the_sources_are_asked_and_last(stage: Stage) -> None:
    stage.network.connected_peers = {THIRD}
    stage.alive.clear()
    with pytest.raises(TryLater):
        await stage.copies.require((CID,), (FIRST,))
    assert stage.network.fetches == [THIRD, FIRST]


async def test_a_source_that_lives_is_waited_for(stage: Stage, autojump_clock: MockClock) -> None:
    stage.network.connected_peers = {SECOND, THIRD}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stage.copies.require, (CID,), (FIRST,))
        await trio.sleep(REJOIN_S_MAX * 0.9)
        stage.stores.held = {FIRST: {CID: DATA}}
        stage.network.connected_peers = {FIRST}
    assert stage.files.blob(CID) == DATA


async def test_a_source_that_lives_and_does_not_come_is_not_waited_for_any_longer(
    stage: Stage, autojump_clock: MockClock
) -> None:
    stage.network.connected_peers = {SECOND, THIRD}
    with trio.fail_after(REJOIN_S_MAX + 1), pytest.raises(TryLater):
        await stage.copies.require((CID,), (FIRST,))
    assert trio.current_time() >= REJOIN_S_MAX


async def test_who_is_away_for_a_moment_is_waited_for(stage: Stage, autojump_clock: MockClock) -> None:
    stage.stores.held = {FIRST: {CID: DATA}}
    stage.network.connected_peers = {SECOND, THIRD}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(stage.copies.require, (CID,), (), return_s=30))
        await trio.sleep(10)
        assert stage.network.fetches == [SECOND, THIRD]
        stage.network.connected_peers = {FIRST, SECOND, THIRD}
    assert stage.files.blob(CID) == DATA


async def test_who_stays_away_is_not_waited_for_any_longer(stage: Stage, autojump_clock: MockClock) -> None:
    stage.network.connected_peers = {SECOND}
    with trio.fail_after(31), pytest.raises(TryLater):
        await stage.copies.require((CID,), (), return_s=30)
    assert trio.current_time() >= 30
    stage.network.connected_peers = {FIRST, SECOND, THIRD}
    with trio.fail_after(1), pytest.raises(TryLater):
        await stage.copies.require((CID,), (), return_s=30)


async def test_a_source_that_never_ends_is_given_up(stage: Stage, autojump_clock: MockClock) -> None:
    stage.stores.gate = trio.Event()
    began = trio.current_time()
    with pytest.raises(TryLater):
        await stage.copies.require((CID,), (FIRST,))
    assert trio.current_time() - began == STALL_TIMEOUT_S
    stage.stores.gate.set()
    stage.stores.held = {FIRST: {CID: DATA}}
    await stage.copies.require((CID,), (FIRST,))


async def test_a_slow_source_may_take_its_time_while_something_comes(stage: Stage, autojump_clock: MockClock) -> None:
    stage.stores.held = {FIRST: {CID: DATA}}
    stage.stores.pause_s = STALL_TIMEOUT_S * 0.9
    await stage.copies.require((CID,), (FIRST,))
    assert stage.files.blob(CID) == DATA
    assert trio.current_time() > 2 * STALL_TIMEOUT_S


async def test_copies_are_made_in_the_background_a_few_at_a_time(stage: Stage) -> None:
    blobs = {cid_of(data): data for data in (bytes([number]) for number in range(20))}
    stage.stores.held = {FIRST: dict(blobs)}
    stage.stores.gate = trio.Event()
    stage.copies.prefetch(tuple(blobs), (FIRST,))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stage.copies.run)
        await wait_all_tasks_blocked()
        stage.stores.gate.set()
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert all(map(stage.files.has, blobs))
    assert stage.stores.most_at_once == CONCURRENT_FETCHES_MAX


async def test_too_many_wishes_are_dropped_and_told(stage: Stage) -> None:
    cids = tuple(cid_of(str(number).encode()) for number in range(QUEUED_FETCHES_MAX + 1))
    with capture_logs() as lines:
        stage.copies.prefetch(cids, ())
    assert [line["blob"] for line in lines] == [cids[-1]]


async def test_a_full_disk_costs_a_copy_and_not_the_peer(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    other, large = cid_of(b"other"), cid_of(b"large")
    stage.stores.held = {FIRST: {CID: DATA, large: b"large", other: b"other"}}
    receive = stage.files.receive

    async def full(cid: Cid, chunks: AsyncIterator[bytes]) -> None:
        if cid != other:
            raise DiskFailed("cannot write below /blobs: the disk is full", "free some space")
        await receive(cid, chunks)

    monkeypatch.setattr(stage.files, "receive", full)
    stage.copies.prefetch((CID, large, other), (FIRST,))
    with capture_logs() as lines:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stage.copies.run)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert stage.files.has(other)
    assert [line["log_level"] for line in lines] == ["warning"]  # once, not for each blob
    with pytest.raises(DiskFailed):
        await stage.copies.require((CID,), (FIRST,))


async def test_for_a_member_without_room_nothing_more_is_fetched(stage: Stage) -> None:
    blobs = {cid_of(data): data for data in (DATA, DATA[::-1], DATA * 2)}
    stage.stores.held = {FIRST: blobs}
    small, other, large = blobs
    with pytest.raises(QuotaExceeded):
        await stage.copies.require((small, large), (FIRST,), member=SECOND)
    assert (stage.files.has(small), stage.files.has(large)) == (True, False)
    assert stage.quotas.get_usage(SECOND) == len(DATA)  # what did not fit takes up nothing
    await stage.copies.require((other,), (FIRST,), member=SECOND)
    await stage.copies.require((large,), (FIRST,), member=THIRD)
    assert [each.member for each in stage.quotas.find_exhausted()] == [SECOND, THIRD]


async def test_what_this_machines_user_wants_is_fetched_whatever_its_size(stage: Stage) -> None:
    large = DATA * 9
    stage.stores.held = {FIRST: {cid_of(large): large}}
    await stage.copies.require((cid_of(large),), (FIRST,))
    assert stage.quotas.get_all_usage() == {}
