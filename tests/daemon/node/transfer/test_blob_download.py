"""Tests that downloads transfer only what is missing. The stores and the handler are real; the network is fake."""

import io
import os
import random
import sqlite3
import tarfile
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import aclosing, asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from coterie.cluster.runs.logs import RunLogs
from coterie.cluster.runs.steps import fetch_records
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.features.monitoring.notifications.summarizer import RunDetails
from coterie.node.ports.blobs import StoredBlob
from coterie.node.ports.network import Unreachable
from coterie.node.store.blobs import BlobStore
from coterie.node.store.blobs.partial_files import RETAINED_BYTES_MIN, RETAINED_FILES_MAX
from coterie.node.store.blobs.source_chunks import StoredSourceChunks
from coterie.node.transfer import blob_download
from coterie.node.transfer.blob_download import HEAD_BYTES
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie.node.transfer.fetch_server import create_fetch_handler
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, TryLater
from coterie_protocols.formats.chunk_list import decode_chunk_list_untrusted, encode_chunk_list
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import (
    AwaitRequest,
    BlobRequest,
    ChunkListRequest,
    decode_request_untrusted,
    encode_request,
)
from protocols.builders import EventBuilder, claim, done, key, run_of, submit
from protocols.replica_harness import ReplicaHarness
from simulation.memory_files import MemoryFiles, UnlimitedQuotas
from support.peer_harness import FakeNetwork

ME, FIRST, SECOND = (key(number).peer_id for number in (1, 2, 3))
MIB = 1024 * 1024
RNG = random.Random(1)
FILES = {f"src/{number}": RNG.randbytes(10_000).hex().encode() for number in range(100)} | {
    "pack": RNG.randbytes(2 * MIB)
}


def make_tree(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


OLD = make_tree(FILES)
NEW = make_tree(FILES | {"src/40": b"edited", "pack": FILES["pack"][:MIB] + b"inserted" + FILES["pack"][MIB:]})


class Member:
    """A member that serves its store, and becomes unreachable once it has sent `bytes_max`."""

    def __init__(self, directory: Path) -> None:
        self.blobs = BlobStore(directory, 2**30)
        self._serve = create_fetch_handler(self.blobs, MemoryFiles(), source_chunks=StoredSourceChunks(self.blobs))
        self.sent_bytes, self.bytes_max = 0, 2**30
        self.is_old_release = False
        self.knows_tree_head = True
        self.awaited: list[Cid] = []
        self.alter: Callable[[object, bytes], bytes] = lambda request, data: data

    async def respond(self, data: bytes) -> AsyncGenerator[bytes]:
        request = decode_request_untrusted(data)
        self.awaited += [request.blob] if isinstance(request, AwaitRequest) else []
        if self.is_old_release:
            if not isinstance(request, BlobRequest):
                raise Unreachable("unknown kind")
            request = replace(request, length=None, is_unverified=False)
        if isinstance(request, BlobRequest) and not self.knows_tree_head:
            request = replace(request, is_tree_head=False)
        try:
            async with self._serve(ME, encode_request(request)) as chunks:
                async for chunk in chunks:
                    if self.sent_bytes >= self.bytes_max:
                        raise Unreachable("the connection was lost")
                    self.sent_bytes += len(chunk)
                    yield self.alter(request, chunk)
        except BadMessage as error:
            raise Unreachable(str(error)) from None


class Harness:
    def __init__(self, directory: Path) -> None:
        self.directory = directory / "me"
        self.first, self.second = Member(directory / "first"), Member(directory / "second")
        self.network = FakeNetwork(ME)
        self.network.connected_peers = {FIRST, SECOND}
        self.network.responder = self._respond
        self.blobs = BlobStore(self.directory, 2**30)
        self.restart()

    def restart(self) -> None:
        self.blobs.close()
        self.blobs = BlobStore(self.directory, 2**30)
        chunks = StoredSourceChunks(self.blobs)
        self.fetcher = BlobFetcher(self.blobs, self.network, lambda: (FIRST, SECOND), bool, UnlimitedQuotas(), chunks)

    @asynccontextmanager
    async def _respond(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        async with aclosing((self.first if peer == FIRST else self.second).respond(request)) as chunks:
            yield chunks

    def publish(self, data: bytes) -> Cid:
        self.second.blobs.put(data)
        return self.first.blobs.put(data)

    async def fetch(self, data: bytes) -> int:
        """Fetch a blob that both members have, and return how many bytes they sent for it."""
        cid, sent_bytes = self.publish(data), self.first.sent_bytes + self.second.sent_bytes
        await self.fetcher.require((cid,), (FIRST,))
        assert self.blobs.read_bytes(cid) == data
        assert not os.listdir(self.directory / "incoming")
        return self.first.sent_bytes + self.second.sent_bytes - sent_bytes

    async def interrupt(self, data: bytes) -> Cid:
        """Start a download that fails after about 2 MiB."""
        cid = self.publish(data)
        self.first.bytes_max, self.second.bytes_max = self.first.sent_bytes + 2 * MIB, 0
        with pytest.raises(TryLater):
            await self.fetcher.require((cid,), (FIRST,))
        self.first.bytes_max = self.second.bytes_max = 2**30
        return cid


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Harness]:
    monkeypatch.setattr(blob_download, "RESUME_DELAYS_S", (0.0,) * 4)
    harness = Harness(tmp_path)
    yield harness
    for blobs in (harness.blobs, harness.first.blobs, harness.second.blobs):
        blobs.close()


@pytest.mark.slow
@pytest.mark.parametrize("earlier", ["downloaded", "submitted here", "compressed before a restart"])
async def test_second_commit_transfers_only_the_changes(harness: Harness, earlier: str) -> None:
    if earlier == "downloaded":
        assert await harness.fetch(OLD) < len(OLD) * 1.01
    cid = harness.blobs.put(OLD)
    if earlier == "compressed before a restart":
        assert harness.blobs.compress(StoredBlob(cid, 0, 2**50))
        harness.restart()
    assert await harness.fetch(NEW) < HEAD_BYTES + len(NEW) / 20


@pytest.mark.slow
async def test_many_changes_take_several_requests(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blob_download, "RANGES_MAX", 2)
    await harness.fetch(OLD)
    edited = make_tree(FILES | {f"src/{number}": b"edited" for number in range(0, 100, 20)})
    assert await harness.fetch(edited) < len(edited) / 3


@pytest.mark.parametrize("size", [0, HEAD_BYTES - 1, HEAD_BYTES, HEAD_BYTES + 1])
@pytest.mark.parametrize("is_old_release", [False, True])
async def test_each_byte_of_another_blob_is_sent_once(harness: Harness, size: int, is_old_release: bool) -> None:
    harness.first.is_old_release = is_old_release
    assert await harness.fetch(FILES["pack"][:size]) == size
    assert size >= HEAD_BYTES or harness.network.fetches == [FIRST]


@pytest.mark.slow
async def test_damaged_earlier_tree_is_not_used(harness: Harness) -> None:
    await harness.fetch(OLD)
    with harness.blobs.get_path(harness.publish(OLD)).open("r+b") as file:
        file.seek(3 * MIB + 500_000)
        file.write(b"damage")
    assert await harness.fetch(NEW) < len(NEW) * 0.6


@pytest.mark.slow
async def test_wrong_chunk_list_leads_to_a_whole_download(harness: Harness) -> None:
    def reverse_list(request: object, data: bytes) -> bytes:
        is_list = isinstance(request, ChunkListRequest)
        return encode_chunk_list(reversed(decode_chunk_list_untrusted(data))) if is_list else data

    await harness.fetch(OLD)
    harness.first.alter, harness.second.bytes_max = reverse_list, 0
    assert await harness.fetch(NEW) > len(NEW)


@pytest.mark.parametrize("data", [NEW, FILES["pack"] * 2], ids=["source tree", "other blob"])
@pytest.mark.parametrize("is_old_release", [False, True])
async def test_download_continues_from_another_member(harness: Harness, data: bytes, is_old_release: bool) -> None:
    harness.first.bytes_max, harness.second.is_old_release = 2 * MIB, is_old_release
    assert await harness.fetch(data) < len(data) * 1.01
    assert harness.second.sent_bytes > MIB


@pytest.mark.slow
async def test_download_continues_after_a_restart(harness: Harness) -> None:
    cid = await harness.interrupt(NEW)
    harness.restart()
    missing_bytes = harness.fetcher.estimate_missing_bytes(cid, len(NEW))
    assert missing_bytes is not None
    assert missing_bytes <= await harness.fetch(NEW) < len(NEW) - 1.9 * MIB


@pytest.mark.slow
async def test_damaged_partial_file_is_replaced(harness: Harness) -> None:
    await harness.interrupt(NEW)
    (partial,) = (harness.directory / "incoming").iterdir()
    partial.write_bytes(bytes(MIB))
    await harness.fetch(NEW)


async def test_a_transfer_is_hashed_only_by_its_receiver(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    verified = []
    monkeypatch.setattr(harness.first.blobs, "verify_sync", verified.append)
    await harness.fetch(FILES["pack"])
    assert verified == []


async def test_callers_that_share_a_transfer_do_not_hash_it_again(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    cid, verify, verified = harness.publish(FILES["pack"]), harness.blobs.verify_sync, list[bool]()

    def record_verification(cid: Cid) -> bool:
        verified.append(verify(cid))
        return verified[-1]

    monkeypatch.setattr(harness.blobs, "verify_sync", record_verification)
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(harness.fetcher.require, (cid,), (FIRST,))
    assert harness.blobs.has(cid)
    assert True not in verified


async def test_blob_that_is_not_a_source_tree_takes_one_request(harness: Harness) -> None:
    await harness.fetch(FILES["pack"])
    assert harness.network.fetches == [FIRST]


async def test_chunk_list_is_requested_only_for_a_source_tree(harness: Harness) -> None:
    harness.first.knows_tree_head = False
    await harness.fetch(FILES["pack"])
    assert harness.network.fetches == [FIRST, FIRST]  # the head and the rest


@pytest.mark.parametrize("data", [b"small", FILES["pack"], OLD], ids=["small", "large", "source tree"])
async def test_a_sender_deletes_its_damaged_copy(harness: Harness, data: bytes) -> None:
    cid = harness.publish(data)
    with harness.first.blobs.get_path(cid).open("r+b") as file:
        file.seek(len(data) // 2)
        file.write(b"!?")
    await harness.fetcher.require((cid,), (FIRST,))
    assert harness.blobs.read_bytes(cid) == data
    assert not harness.first.blobs.has(cid)


async def test_a_sender_deletes_its_unreadable_copy(harness: Harness) -> None:
    data = bytes(MIB)
    cid = harness.publish(data)
    harness.first.blobs.compress(*harness.first.blobs.list_blobs())
    with closing(sqlite3.connect(harness.directory.parent / "first" / "packed.db")) as database, database:
        database.execute("UPDATE content SET data = x'00'")
    await harness.fetcher.require((cid,), (FIRST,))
    assert harness.blobs.read_bytes(cid) == data
    assert not harness.first.blobs.has(cid)


async def test_wrong_start_from_one_member_does_not_disqualify_another(harness: Harness) -> None:
    harness.first.bytes_max, harness.first.alter = MIB, lambda request, data: data[::-1]
    await harness.fetch(FILES["pack"])


@pytest.mark.slow
async def test_few_partial_files_are_retained(harness: Harness) -> None:
    cids = [await harness.interrupt(bytes([number]) + NEW) for number in range(RETAINED_FILES_MAX + 1)]
    assert sum(harness.blobs.get_partial_size(cid) >= RETAINED_BYTES_MIN for cid in cids) == RETAINED_FILES_MAX
    for path in (harness.directory / "incoming").iterdir():
        os.utime(path, (0, 0))
    harness.restart()
    assert not os.listdir(harness.directory / "incoming")


@pytest.mark.slow
async def test_missing_bytes_exclude_the_stored_chunks(harness: Harness) -> None:
    await harness.fetch(OLD)
    cid, estimates = harness.publish(NEW), list[int | None]()

    def observe(request: object, data: bytes) -> bytes:
        estimates.append(harness.fetcher.estimate_missing_bytes(cid))
        return data

    harness.first.alter = observe
    assert harness.fetcher.estimate_missing_bytes(cid, len(NEW)) == len(NEW)
    sent_bytes = await harness.fetch(NEW)
    assert estimates[:2] == [None, None]  # during the head and the chunk list
    assert estimates[2] == pytest.approx(sent_bytes - HEAD_BYTES, abs=len(NEW) / 200)
    assert harness.fetcher.estimate_missing_bytes(cid) == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_warm", [False, True])
async def test_nearby_member_is_awaited_only_for_a_large_download(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, is_warm: bool
) -> None:
    monkeypatch.setattr(harness.network, "get_rtt_s", {FIRST: 0.1, SECOND: 0.001}.get)
    harness.restart()
    if is_warm:
        await harness.fetch(OLD)
    cid = harness.first.blobs.put(NEW)
    harness.fetcher.prefetch((cid,), (FIRST,), upstream=(SECOND,))
    harness.first.sent_bytes = harness.second.sent_bytes = 0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.fetcher.require, (cid,), (FIRST,))
        while not is_warm and SECOND not in harness.network.fetches:  # noqa: ASYNC110 - the fake has no event
            await trio.sleep(0.01)
        if not is_warm:
            harness.second.blobs.put(NEW)
    assert harness.first.sent_bytes < len(NEW) / 5
    assert harness.second.sent_bytes >= (0 if is_warm else len(NEW))
    assert (cid in harness.second.awaited) != is_warm


def limit_quota(harness: Harness, bytes_max: int) -> DiskQuotas:
    quotas = harness.fetcher.quotas = DiskQuotas(harness.directory / "room.db", ME, bytes_max, lambda member: 0)
    return quotas


async def test_interrupted_downloads_count_toward_the_quota(harness: Harness) -> None:
    quotas, cid = limit_quota(harness, len(NEW)), harness.publish(NEW)
    harness.first.bytes_max, harness.second.bytes_max = 2 * MIB, 0
    with pytest.raises(TryLater):
        await harness.fetcher.require((cid,), (FIRST,), member=FIRST)
    assert quotas.get_usage(FIRST) == harness.blobs.get_partial_size(cid) > 0
    harness.first.bytes_max = 2**30
    await harness.fetcher.require((cid,), (FIRST,), member=FIRST)
    assert quotas.get_usage(FIRST) == len(NEW)


async def test_reading_a_plan_or_a_registration_does_not_bypass_the_quota(harness: Harness) -> None:
    limit_quota(harness, 100)
    cid, unused = harness.publish(bytes(1000)), cast(Any, None)
    record: Any = SimpleNamespace(op=SimpleNamespace(plan=cid, workflow=cid), header=SimpleNamespace(author=FIRST))
    runs: Any = {"run": SimpleNamespace(submission=record)}
    await RunDetails(runs, harness.blobs, harness.fetcher, str).fetch_commit(RunId("run"))
    assert not harness.blobs.has(cid)
    with pytest.raises(TryLater, match="no room"):
        await WorkflowRegistry(unused, harness.blobs, harness.fetcher, unused, unused).fetch_workflow(record)
    assert not harness.blobs.has(cid)


@pytest.mark.parametrize("fits", [True, False])
async def test_step_records_count_toward_the_quota(harness: Harness, fits: bool) -> None:
    quotas, cid = limit_quota(harness, 2000 if fits else 100), harness.publish(bytes(1000))
    result: Any = SimpleNamespace(op=SimpleNamespace(steps=cid), header=SimpleNamespace(author=FIRST))
    (records,) = await fetch_records([result], harness.blobs, harness.fetcher)
    assert (harness.blobs.has(cid), quotas.get_usage(FIRST)) == (fits, 1000 * fits)
    assert ("disk quota exceeded" in records) != fits


@pytest.mark.parametrize("fits", [True, False])
async def test_a_log_that_exceeds_the_quota_is_shown_but_not_stored(harness: Harness, fits: bool) -> None:
    quotas, cid = limit_quota(harness, 2000 if fits else 100), harness.publish(b"line\n" * 200)
    harness.first._serve = create_fetch_handler(harness.first.blobs, MemoryFiles(), lambda _: cid)
    pen = EventBuilder(founder=2)
    id = run_of(pen.write(2, submit()))
    claimed = pen.write(2, claim(id, "t"))
    pen.write(2, replace(done(id, claimed), log=cid))
    pen.join(1, "observe", issuer=2)
    replica = ReplicaHarness(pen, 1).replica
    logs, run = RunLogs(replica, MemoryFiles(), harness.blobs, harness.fetcher, harness.network), replica.runs.get(id)
    assert run is not None
    async with logs.read(run, "t", None, 5, False) as chunks:
        assert b"".join([chunk async for chunk in chunks]) == b"line\n" * 199
    assert (harness.blobs.has(cid), quotas.get_usage(FIRST)) == (fits, 1000 * fits)
