"""Tests that copies follow the retention of the machine that receives them."""

import os
from types import SimpleNamespace

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from coterie.cluster.repair.exchange import RepairServer
from coterie.cluster.repair.local_files import DiskFiles, File
from coterie.cluster.retention.eviction import DAY_MS, RetentionLimits
from coterie.node.ports.blobs import BlobRemoval
from coterie.system.wall_clock import unix_ms
from coterie_protocols.formats.unixfs import compute_file_cid
from daemon.cluster.retention.test_disk import RetentionHarness

CID = compute_file_cid(b"log")


@pytest.fixture
def harness(tmp_path) -> RetentionHarness:
    return RetentionHarness(tmp_path)


@pytest.fixture
def files(harness, tmp_path) -> DiskFiles:
    async def require(blobs, sources, member) -> None:
        assert member == "holder", "the copy counts against the holder's quota"
        harness.node.blobs.put(b"log")

    return DiskFiles(harness.inventory, harness.node.blobs, SimpleNamespace(require=require), tmp_path)


async def test_a_copy_keeps_its_age_and_does_not_return_after_its_eviction(files) -> None:
    file = File(CID, 3, unix_ms() - 20 * DAY_MS)
    assert await files.fetch(file, "holder")
    [stored] = files.blobs.list_blobs()
    assert stored.used_ms == file.used_ms
    files.blobs.evict([stored], BlobRemoval(unix_ms(), "to free disk space"))
    assert not await files.fetch(file, "holder")
    assert not files.blobs.has(CID)


async def test_a_machine_declines_what_it_would_not_keep(harness, files) -> None:
    harness.limits = RetentionLimits(7.0, 100)
    allowance = await files.measure_allowance()
    old_ms = unix_ms() - 8 * DAY_MS
    assert not allowance.take(File(CID, 1, old_ms))
    assert allowance.take(File(CID, 60, unix_ms()))
    assert not allowance.take(File(CID, 60, unix_ms()))
    assert allowance.take(File(CID, 1000, old_ms, is_required=True))
    assert not await files.fetch(File(CID, 2**60, old_ms, is_required=True), "holder")


async def test_only_the_unexpired_files_of_runs_need_copies(harness, files, autojump_clock) -> None:
    async with harness.node.peer_harness.start():
        await harness.run()
        unreferenced = files.blobs.put(b"a cache")
        expired, *others = sorted(harness.list_blobs() - {unreferenced})
        os.utime(files.blobs.get_path(expired), (1, 1))
        assert others
        assert sorted(file.cid for file in await files.list_files()) == others


@given(st.binary() | st.text().map(lambda text: b'{"action": "copy", "cids": ["%s"]}' % text.encode()))
def test_a_malformed_request_gets_no_answer(data: bytes) -> None:
    async def send() -> bytes:
        near, far = trio.testing.memory_stream_pair()
        await near.send_all(data)
        await near.send_eof()
        async with far:
            await RepairServer(None, None, None).handle_stream("member", far)
        return await near.receive_some()

    assert trio.run(send) == b""
