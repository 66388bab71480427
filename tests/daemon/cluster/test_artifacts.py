"""Tests the way of artifacts from the attempt that kept them to the user and to later jobs."""

from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.formats.artifact_file import artifact_number
from coterie_protocols.clock.ops import Artifact, Cache
from coterie_protocols.errors import NotFound, TryLater
from coterie_protocols.stimuli import TaskResult
from support.service_house import REQUEST, House


@pytest.fixture
def house(tmp_path: Path) -> House:
    return House(tmp_path)


async def fetched(house: House, run: str, name: str) -> bytes:
    async with house.service.artifact(run, name) as chunks:
        return b"".join([chunk async for chunk in chunks])


async def test_a_failed_job_keeps_its_artifacts_too(house: House, autojump_clock: MockClock) -> None:
    blob = house.blobs.put(b"zipped")
    kept = Artifact("report", blob, 6)
    async with house.home.up():
        run = (await house.service.submit(REQUEST)).run
        await house.home.runner.begun(1)
        store = house.home.runner.stores["build"]
        store.keep_artifact(kept)
        store.keep_artifact(Artifact("draft", blob, 6))
        store.drop_artifact("draft")
        store.keep_cache(Cache("k", "v", "refs/heads/main", blob, 6))
        assert house.service.artifacts(run) == ()
        house.home.runner.end("build", TaskResult("failure"))
        await house.until(run, "failure")
        [view] = house.service.artifacts(run[:6])
        assert (view.name, view.id, view.size_bytes) == ("report", artifact_number(kept), 6)
        assert await fetched(house, run, "report") == b"zipped"
        with pytest.raises(NotFound, match="no artifact 'draft'"):
            await fetched(house, run, "draft")
        assert [cache.key for cache in house.home.replica.state.caches] == ["k"]


async def test_jobs_see_what_the_run_has_by_now(house: House, autojump_clock: MockClock) -> None:
    async with house.home.up():
        run = (await house.service.submit(REQUEST)).run
        await house.home.runner.begun(1)
        house.home.runner.stores["build"].keep_artifact(Artifact("built", house.blobs.put(b"zipped"), 6))
        house.home.runner.end("build", TaskResult("success"))
        await house.home.runner.begun(2)
        [later] = [store for task, store in house.home.runner.stores.items() if task != "build"]
        assert [artifact.name for artifact in later.artifacts()] == ["built"]
        assert [artifact.name for artifact in later.artifacts_of(run)] == ["built"]


async def test_what_only_a_lost_machine_had_is_told_at_once(house: House, autojump_clock: MockClock) -> None:
    blob = house.blobs.put(b"zipped")
    async with house.home.up():
        run = (await house.service.submit(REQUEST)).run
        await house.home.runner.begun(1)
        house.home.runner.stores["build"].keep_artifact(Artifact("report", blob, 6))
        house.home.runner.end("build", TaskResult("failure"))
        await house.until(run, "failure")
        house.blobs.remove(blob)
        with pytest.raises(TryLater, match="no machine in reach has the artifact report"):
            await fetched(house, run, "report")
