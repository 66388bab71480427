"""Tests the retention of blobs that no event names, with real stores."""

import os
from pathlib import Path

import pytest

from coterie.cluster.repair.departures import Departures
from coterie.cluster.repair.exchange import _REQUEST, FILES_PER_REQUEST_MAX, MESSAGE_BYTES_MAX, RepairClient
from coterie.cluster.repair.local_files import SERIES_PER_FILE_MAX, DiskFiles, File
from coterie.cluster.repair.repairer import Repairer
from coterie.cluster.repair.run_blobs import RunBlobs
from coterie.cluster.requests import RerunRequest
from coterie.cluster.retention.disk import UNREFERENCED
from coterie.node.ports.blobs import Attachment
from coterie.node.store.blobs import BlobStore
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.node.transfer.disk_quotas import DiskQuotas, QuotaExceeded
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.submission_decoding import RUN_ID_CHARS_MAX
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.sync.messages import VERSION
from daemon.cluster.retention.test_disk import RetentionHarness
from support.service_harness import OTHER, REQUEST

pytestmark = pytest.mark.usefixtures("autojump_clock")
QUOTA_BYTES = 100


class Holder(RetentionHarness):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory, version=VERSION)
        self.directory, self.blobs, self.member = directory, self.node.blobs, self.node.peer_harness
        self.member.wall_ms = unix_ms()
        node = self.member.peer.node
        self.quotas = self.collector.quotas = DiskQuotas(directory / "quotas.db", node.me, QUOTA_BYTES, lambda _: 0)
        fetcher = BlobFetcher(self.blobs, self.member.network, tuple, bool, self.quotas)
        self.files = DiskFiles(self.inventory, self.blobs, fetcher, directory)
        repairer = Repairer(node, None, self.files)
        self.run_blobs = RunBlobs(node, self.blobs, fetcher, self.files, repairer)
        self.departures = Departures(node, repairer, self.files)
        self.inventory.release_legacy_data()

    async def submit(self) -> RunId:
        self.member.runner.results.clear()
        return RunId((await self.node.service.submit(REQUEST)).run)

    async def finish(self, run: str) -> None:
        for job in ("build", "test (a)", "test (b)"):
            self.member.runner.finish(job, TaskResult("success"))
        await self.node.wait_for_status(run, "success")

    async def store(self, run: RunId, data: bytes = b"result", account=None) -> Cid:
        """Store a result, and make it decades old."""
        (self.directory / "result").write_bytes(data)
        blob = await self.run_blobs.store(self.directory / "result", run, account)
        os.utime(self.blobs.get_path(blob), (1, 1))
        return blob

    async def is_evictable(self, blob: Cid) -> bool:
        return blob in {stored.cid for stored in (await self.inventory.scan()).evictable}


@pytest.fixture
def holder(tmp_path: Path) -> Holder:
    return Holder(tmp_path)


async def test_a_blob_ages_from_the_end_of_its_run(holder: Holder) -> None:
    async with holder.member.start():
        run = await holder.submit()
        blob = await holder.store(run, account=OTHER)
        await holder.disk.free(2**40, dry_run=False)
        assert holder.blobs.has(blob)
        await holder.finish(run)
        await holder.disk.free(2**40, dry_run=False)
        assert holder.blobs.has(blob), "it is in its grace period"
        await holder.collect(days=29)
        assert [file.series for file in await holder.files.list_files() if file.cid == blob] == [(run,)]
        await holder.collect(days=2)
        assert not holder.blobs.has(blob)
        assert holder.blobs.attachments.list_all() == []
        assert holder.quotas.get_usage(OTHER) == 0


async def test_a_rerun_and_its_pin_retain_the_blobs_of_the_first_run(holder: Holder) -> None:
    async with holder.member.start():
        first = await holder.run()
        blob = await holder.store(first)
        assert await holder.is_evictable(blob)
        holder.member.runner.results.clear()
        rerun = RunId((await holder.node.service.rerun(first, RerunRequest())).run)
        assert not await holder.is_evictable(blob)
        await holder.store(rerun)
        assert [attachment.series for attachment in holder.blobs.attachments.list_all()] == [first]
        await holder.finish(rerun)
        await holder.node.service.set_pinned(rerun, keep=True)
        await holder.collect(days=400)
        assert holder.blobs.has(blob)
        await holder.node.service.set_pinned(rerun, keep=False)
        await holder.collect(days=1)
        assert not holder.blobs.has(blob)


async def test_any_series_retains_a_shared_blob(holder: Holder) -> None:
    async with holder.member.start():
        finished = await holder.run()
        await holder.store(finished)
        unfinished = await holder.submit()
        blob = await holder.store(unfinished)
        [file] = [file for file in await holder.files.list_files() if file.cid == blob]
        assert file.is_required
        assert file.series == (unfinished, finished)


async def test_a_blob_counts_against_a_quota_and_as_an_artifact(holder: Holder) -> None:
    async with holder.member.start():
        run = await holder.submit()
        await holder.store(run, b"x" * QUOTA_BYTES, OTHER)
        with pytest.raises(QuotaExceeded):
            await holder.store(run, b"one more", OTHER)
        kinds = {part.name for part in (await holder.disk.measure_usage()).parts}
        assert "artifacts" in kinds
        assert UNREFERENCED not in kinds


async def test_a_required_blob_that_is_gone_is_reported_as_lost(holder: Holder) -> None:
    async with holder.member.start():
        run = await holder.submit()
        blob = await holder.store(run)
        holder.blobs.remove(blob)
        await holder.collect(days=1)
        lost = await holder.departures.find_lost()
        assert lost.files == {"artifacts": 1}
        assert lost.runs == (run,)
        assert await holder.run_blobs.find_missing([blob]) == {blob}


async def test_an_attachment_waits_for_its_run_but_not_beyond_the_horizon(holder: Holder) -> None:
    async with holder.member.start():
        blob = holder.blobs.put(b"result")
        horizon_ms = holder.member.replica.log.horizon_ms
        early = Attachment(blob, RunId("not yet known"), horizon_ms + 1)
        holder.blobs.attachments.add([early, Attachment(blob, RunId("pruned"), horizon_ms - 1)])
        await holder.collect(days=0)
        assert holder.blobs.attachments.list_all() == [early]
        with pytest.raises(TryLater, match="does not know run"):
            await holder.store(early.series)


def test_attachments_survive_a_restart(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path, 100)
    attachment = Attachment(blobs.put(b"result"), RunId("run"), 1)
    assert blobs.attachments.add([attachment]) == {attachment.blob}
    blobs.close()
    assert BlobStore(tmp_path, 100).attachments.add([attachment]) == set()


@pytest.mark.parametrize("count", [0, 1, SERIES_PER_FILE_MAX])
async def test_the_largest_offer_fits_in_its_requests(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    offered = []

    async def ask(client, member, request, receive) -> None:
        assert len(_REQUEST.dump_json(request, exclude_defaults=True)) <= MESSAGE_BYTES_MAX
        offered.extend(request.files)
        receive(b"0" * len(request.files))

    monkeypatch.setattr(RepairClient, "_ask", ask)
    file = File(compute_file_cid(b""), 2**53, 2**53, True, True, ("r" * RUN_ID_CHARS_MAX,) * count)
    files = [file] * (FILES_PER_REQUEST_MAX + 1)
    await RepairClient(None, None).offer(OTHER, files, True, print)
    assert offered == files
