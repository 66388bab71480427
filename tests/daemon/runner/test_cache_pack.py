"""A job that saves many small caches tells others of a few, and all of them are found again."""

import json
from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path

import pytest

from coterie.peer.artifact_store import BlobArtifactStore
from coterie.runner.service.cache_pack import VERSION, Pack, read_pack_untrusted
from coterie.runner.service.cache_service import SMALL_MAX, CacheService
from coterie.runner.service.http import HttpRequest, ToolkitHttpError
from coterie.runner.service.storage import STORAGE_PREFIX, Storage
from coterie_protocols.clock.ops import CACHES_MAX, Cache
from coterie_protocols.errors import BadMessage
from support.runner_harness import RunnerHarness

MAIN, TOPIC = "acme/app@refs/heads/main", "acme/app@refs/pull/7/merge"


class Jobs:
    """Jobs one after the other, each with a service of its own, and what the coterie knows of their caches."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.blobs = RunnerHarness(folder).blobs
        self.known: tuple[Cache, ...] = ()
        self.count = 0

    def begin(self, *scopes: str) -> None:
        self.count += 1
        folder = self.folder / f"service{self.count}"
        folder.mkdir()
        self.store = BlobArtifactStore(self.blobs, "run", caches=lambda: self.known)
        self.storage = Storage(folder, "http://x")
        self.service = CacheService(
            self.store, self.storage, scopes or (MAIN,), Pack(folder / "pack", 10**6), lambda key: "hush" in key
        )

    async def end(self) -> None:
        await self.service.finish()
        self.known = (*reversed(self.store.added_caches), *self.known)

    async def save(self, key: str, size: int = 0) -> None:
        """Saves a cache that holds its own key, and as many further bytes."""
        given = {"key": key, "version": "v"}
        url = (await self.service.create_cache_entry(given))["signed_upload_url"]

        async def body() -> AsyncGenerator[bytes]:
            yield key.encode() + bytes(size)

        async with aclosing(body()) as sent:
            await self.storage.handle_request(
                HttpRequest("PUT", url.partition("?")[0][len("http://x") :], {}, {}, sent)
            )
        await self.service.finalize_cache_entry_upload(given)

    async def find(self, key: str) -> str | None:
        """The content of the cache for a key, or for its beginning."""
        found = await self.service.get_cache_entry_download_url({"key": key, "version": "v"})
        if not found["ok"]:
            return None
        path = found["signed_download_url"].partition("?")[0][len("http://x") :]
        assert path.startswith(STORAGE_PREFIX)
        async with aclosing(nothing()) as sent:
            part = (await self.storage.handle_request(HttpRequest("GET", path, {}, {}, sent))).body
        assert not isinstance(part, bytes)
        return part.path.read_bytes()[part.start : part.start + part.length].decode()


async def nothing() -> AsyncGenerator[bytes]:
    """A request without a body."""
    return
    yield b""


OBJECTS = [f"object-{number:03}" for number in range(100)]


async def test_all_caches_of_a_job_with_many_are_found_again(tmp_path: Path) -> None:
    jobs = Jobs(tmp_path)
    jobs.begin()
    for key in (*OBJECTS, "index#1"):
        await jobs.save(key)
    assert await jobs.find("object-007") == "object-007", "in the same job"
    with pytest.raises(ToolkitHttpError, match="already exists"):
        await jobs.save("object-007")
    await jobs.end()
    assert len(jobs.known) == SMALL_MAX + 1 < CACHES_MAX

    jobs.begin(TOPIC, MAIN)
    assert [await jobs.find(key) for key in OBJECTS] == OBJECTS, "a pull request reads those of its base"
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


async def test_many_large_caches_leave_room_for_an_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As BuildKit saves them: layers, and then what it finds them by."""
    monkeypatch.setattr("coterie.runner.service.cache_service.SMALL_BYTES_MAX", 1000)
    jobs = Jobs(tmp_path)
    jobs.begin()
    for key in OBJECTS[: CACHES_MAX + 8]:
        await jobs.save(key, 2000)
    await jobs.save("index#1")
    await jobs.end()
    assert len(jobs.known) < CACHES_MAX
    jobs.begin()
    assert await jobs.find("index#") == "index#1"
    assert all([await jobs.find(key) for key in OBJECTS[: CACHES_MAX + 8]])


async def test_what_is_still_used_moves_on_into_new_packs(tmp_path: Path) -> None:
    jobs = Jobs(tmp_path)
    jobs.begin()
    for key in OBJECTS[:50]:
        await jobs.save(key)
    await jobs.end()
    for round in range(6):
        jobs.begin()
        assert await jobs.find("object-001") == "object-001"
        for number in range(SMALL_MAX + 1):
            await jobs.save(f"{round}-{number}")
        await jobs.end()
    jobs.begin()
    assert (await jobs.find("object-001"), await jobs.find("object-002")) == ("object-001", None)


async def test_no_key_with_a_secret_gets_into_a_pack(tmp_path: Path) -> None:
    jobs = Jobs(tmp_path)
    jobs.begin()
    with pytest.raises(ToolkitHttpError, match="holds a secret"):
        await jobs.save("hush-hush")


@pytest.mark.parametrize(
    "listed",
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
async def test_a_pack_that_is_none_is_refused(tmp_path: Path, listed: str | None) -> None:
    """A peer may have made it with any program."""
    file = tmp_path / "pack"
    text = (listed or "").encode()
    file.write_bytes(b"abcd" + text + (len(text) if listed else 10**9).to_bytes(8))
    with pytest.raises(BadMessage):
        read_pack_untrusted(file, MAIN)
    jobs = Jobs(tmp_path)
    jobs.known = (Cache("p", VERSION, MAIN, jobs.blobs.put(file.read_bytes()), 9),)
    jobs.begin()
    assert await jobs.find("k") is None
