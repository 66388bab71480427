"""Tests the way of artifacts from the attempt that kept them to the user and to later jobs."""

from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.formats.artifact_file import compute_artifact_id
from coterie_protocols.clock.ops import Artifact, Cache
from coterie_protocols.errors import NotFound, TryLater
from coterie_protocols.stimuli import TaskResult
from support.service_harness import REQUEST, ServiceHarness


@pytest.fixture
def house(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path)


async def fetched(house: ServiceHarness, run: str, name: str) -> bytes:
    async with house.service.open_artifact(run, name) as chunks:
        return b"".join([chunk async for chunk in chunks])


async def test_a_failed_job_keeps_its_artifacts_too(house: ServiceHarness, autojump_clock: MockClock) -> None:
    blob = house.blobs.put(b"zipped")
    kept = Artifact("report", blob, 6)
    async with house.peer_harness.start():
        run = (await house.service.submit(REQUEST)).run
        await house.peer_harness.runner.wait_until_started(1)
        store = house.peer_harness.runner.stores["build"]
        store.add_artifact(kept)
        store.add_artifact(Artifact("draft", blob, 6))
        store.delete_artifact("draft")
        store.add_cache(Cache("k", "v", "refs/heads/main", blob, 6))
        assert house.service.list_artifacts(run) == ()
        house.peer_harness.runner.finish("build", TaskResult("failure"))
        await house.wait_for_status(run, "failure")
        [view] = house.service.list_artifacts(run[:6])
        assert (view.name, view.id, view.size_bytes) == ("report", compute_artifact_id(kept), 6)
        assert await fetched(house, run, "report") == b"zipped"
        with pytest.raises(NotFound, match="no artifact 'draft'"):
            await fetched(house, run, "draft")
        assert [cache.key for cache in house.peer_harness.replica.state.caches] == ["k"]


async def test_jobs_see_what_the_run_has_by_now(house: ServiceHarness, autojump_clock: MockClock) -> None:
    async with house.peer_harness.start():
        run = (await house.service.submit(REQUEST)).run
        await house.peer_harness.runner.wait_until_started(1)
        house.peer_harness.runner.stores["build"].add_artifact(Artifact("built", house.blobs.put(b"zipped"), 6))
        house.peer_harness.runner.finish("build", TaskResult("success"))
        await house.peer_harness.runner.wait_until_started(2)
        [later] = [store for task, store in house.peer_harness.runner.stores.items() if task != "build"]
        assert [artifact.name for artifact in later.list_artifacts()] == ["built"]
        assert [artifact.name for artifact in later.list_run_artifacts(run)] == ["built"]


async def test_what_only_a_lost_machine_had_is_told_at_once(house: ServiceHarness, autojump_clock: MockClock) -> None:
    blob = house.blobs.put(b"zipped")
    async with house.peer_harness.start():
        run = (await house.service.submit(REQUEST)).run
        await house.peer_harness.runner.wait_until_started(1)
        house.peer_harness.runner.stores["build"].add_artifact(Artifact("report", blob, 6))
        house.peer_harness.runner.finish("build", TaskResult("failure"))
        await house.wait_for_status(run, "failure")
        house.blobs.remove(blob)
        with pytest.raises(TryLater, match="no machine in reach has the artifact report"):
            await fetched(house, run, "report")
