"""Tests that many small caches of one job are published as a few entries and can all be restored."""

import json
from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path

import pytest

from coterie.actions.runner.service.cache_pack import VERSION, Pack, read_pack_untrusted
from coterie.actions.runner.service.cache_service import EARLY_MAX, SMALL_MAX, CacheService
from coterie.actions.runner.service.http import HttpRequest, ToolkitHttpError
from coterie.actions.runner.service.storage import STORAGE_PREFIX, Storage
from coterie.node.peer.artifact_store import BlobArtifactStore
from coterie_protocols.clock.ops import CACHES_MAX, Cache
from coterie_protocols.errors import BadMessage
from support.runner_harness import RunnerHarness

MAIN, TOPIC = "acme/app@refs/heads/main", "acme/app@refs/pull/7/merge"


class JobSequence:
    """Consecutive jobs, each with its own cache service, and the caches that they have published."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.blobs = RunnerHarness(directory).blobs
        self.published: tuple[Cache, ...] = ()
        self.count = 0
        self.version = "v"

    def begin(self, *scopes: str) -> None:
        self.count += 1
        directory = self.directory / f"service{self.count}"
        directory.mkdir()
        self.store = BlobArtifactStore(self.blobs, "run", caches=lambda: self.published)
        self.storage = Storage(directory, "http://x")
        self.service = CacheService(
            self.store, self.storage, scopes or (MAIN,), Pack(directory / "pack", 10**6), lambda key: "hush" in key
        )

    async def end(self) -> None:
        await self.service.finish()
        self.published = (*reversed(self.store.added_caches), *self.published)

    async def save(self, key: str, size: int = 0) -> None:
        """Save a cache that contains its own key followed by `size` zero bytes."""
        request = {"key": key, "version": self.version}
        url = (await self.service.create_cache_entry(request))["signed_upload_url"]

        async def body() -> AsyncGenerator[bytes]:
            yield key.encode() + bytes(size)

        async with aclosing(body()) as stream:
            await self.storage.handle_request(
                HttpRequest("PUT", url.partition("?")[0][len("http://x") :], {}, {}, stream)
            )
        await self.service.finalize_cache_entry_upload(request)

    async def find(self, key: str) -> str | None:
        """Return the content of the cache that matches a key or key prefix."""
        response = await self.service.get_cache_entry_download_url({"key": key, "version": self.version})
        if not response["ok"]:
            return None
        path = response["signed_download_url"].partition("?")[0][len("http://x") :]
        assert path.startswith(STORAGE_PREFIX)
        async with aclosing(stream_empty_body()) as stream:
            part = (await self.storage.handle_request(HttpRequest("GET", path, {}, {}, stream))).body
        assert not isinstance(part, bytes)
        return part.path.read_bytes()[part.start : part.start + part.length].decode()


async def stream_empty_body() -> AsyncGenerator[bytes]:
    return
    yield b""


OBJECTS = [f"object-{number:03}" for number in range(100)]


async def test_all_small_caches_of_a_job_are_restorable(tmp_path: Path) -> None:
    jobs = JobSequence(tmp_path)
    jobs.begin()
    for key in (*OBJECTS, "index#1"):
        await jobs.save(key)
    assert await jobs.find("object-007") == "object-007", "in the same job"
    with pytest.raises(ToolkitHttpError, match="already exists"):
        await jobs.save("object-007")
    await jobs.end()
    assert len(jobs.published) == EARLY_MAX + SMALL_MAX + 1 < CACHES_MAX

    jobs.begin(TOPIC, MAIN)
    assert [await jobs.find(key) for key in OBJECTS] == OBJECTS, "a pull request reads the caches of its base branch"
    assert (await jobs.find("index#"), await jobs.find("object"), await jobs.find("none")) == (
        "index#1",
        "object-099",
        None,
    )
    await jobs.save("object-007")
    await jobs.end()
    jobs.begin()
    with pytest.raises(ToolkitHttpError, match="already exists"):
        await jobs.save("object-007")


@pytest.mark.slow
async def test_many_large_caches_leave_capacity_for_an_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """BuildKit saves the layers first and the index that refers to them last."""
    monkeypatch.setattr("coterie.actions.runner.service.cache_service.SMALL_BYTES_MAX", 1000)
    jobs = JobSequence(tmp_path)
    jobs.begin()
    for key in OBJECTS[: CACHES_MAX + 8]:
        await jobs.save(key, 2000)
    await jobs.save("index#1")
    await jobs.end()
    assert len(jobs.published) < CACHES_MAX
    jobs.begin()
    assert await jobs.find("index#") == "index#1"
    assert all([await jobs.find(key) for key in OBJECTS[: CACHES_MAX + 8]])


@pytest.mark.slow
async def test_used_entries_are_copied_into_new_packs(tmp_path: Path) -> None:
    jobs = JobSequence(tmp_path)
    jobs.begin()
    for key in OBJECTS[:50]:
        await jobs.save(key)
    await jobs.end()
    for round in range(6):
        jobs.begin()
        assert await jobs.find("object-011") == "object-011"
        for number in range(EARLY_MAX + SMALL_MAX + 1):
            await jobs.save(f"{round}-{number}")
        await jobs.end()
    jobs.begin()
    assert (await jobs.find("object-011"), await jobs.find("object-012")) == ("object-011", None)


async def test_the_cache_of_each_step_is_stored_before_the_job_ends(tmp_path: Path) -> None:
    jobs = JobSequence(tmp_path)
    jobs.begin()
    for key in OBJECTS[: 2 * EARLY_MAX]:
        jobs.service.begin_step()
        await jobs.save(key)
        assert jobs.store.added_caches[-1].key == key


async def test_rejects_a_key_that_contains_a_secret(tmp_path: Path) -> None:
    jobs = JobSequence(tmp_path)
    jobs.begin()
    with pytest.raises(ToolkitHttpError, match="contains a secret"):
        await jobs.save("hush-hush")


@pytest.mark.parametrize(
    "index",
    [
        None,
        "{",
        "{}x",
        "[1]",
        json.dumps([["k", "v", 0, 5]]),
        json.dumps([["k", "v", -1, 1]]),
        json.dumps([["k", 1, 0, 1]]),
        json.dumps([["k", "v", 0, True]]),
        "[" * 100_000,
    ],
)
async def test_rejects_a_malformed_pack(tmp_path: Path, index: str | None) -> None:
    """A peer may have created the pack with any program."""
    file = tmp_path / "pack"
    text = (index or "").encode()
    file.write_bytes(b"abcd" + text + (len(text) if index else 10**9).to_bytes(8))
    with pytest.raises(BadMessage):
        read_pack_untrusted(file, MAIN)
    jobs = JobSequence(tmp_path)
    jobs.published = (Cache("p", VERSION, MAIN, jobs.blobs.put(file.read_bytes()), 9),)
    jobs.begin()
    assert await jobs.find("k") is None


async def test_a_long_version_is_recordable_and_restorable(tmp_path: Path) -> None:
    jobs = JobSequence(tmp_path)
    jobs.version = "v" * 512
    jobs.begin()
    await jobs.save("key")
    await jobs.end()
    assert [len(cache.version) for cache in jobs.published] == [64]
    jobs.begin()
    assert await jobs.find("key") == "key"
    jobs.version = "v" * 511
    assert await jobs.find("key") is None
