"""What a job can make the toolkit service keep on disk and in the daemon's memory."""

import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from coterie.actions.runner.service import storage as storage_module
from coterie.actions.runner.service.cache_pack import Pack, read_pack_untrusted
from coterie.actions.runner.service.cache_service import CacheService
from coterie.actions.runner.service.http import FilePart, HttpRequest, ToolkitHttpError
from coterie.actions.runner.service.storage import STORAGE_PREFIX, ServedDownload, Storage
from coterie_protocols.errors import BadMessage
from support.runner_harness import RunnerHarness


class Body(AsyncIterator[bytes]):
    """One chunk, which arrives once `ready` is set."""

    def __init__(self, ready: trio.Event | None = None) -> None:
        self._ready, self.is_read = ready, False

    async def __anext__(self) -> bytes:
        if self.is_read:
            raise StopAsyncIteration
        self.is_read = True
        if self._ready is not None:
            await self._ready.wait()
        return b"data"


async def put(storage: Storage, key: str, body: Body | None = None, **query: str) -> None:
    await storage.handle_request(HttpRequest("PUT", STORAGE_PREFIX + key, query, {}, body or Body()))


async def test_a_finished_upload_leaves_no_blocks_on_disk(tmp_path: Path) -> None:
    storage = Storage(tmp_path, "http://x")
    key = storage.create_upload()[0]
    await put(storage, key, comp="block", blockid="never listed")
    await put(storage, key)
    storage.delete_upload(key)
    assert not os.listdir(tmp_path)


async def test_block_lists_are_read_one_at_a_time_and_cannot_revive_an_upload(tmp_path: Path) -> None:
    storage, ready = Storage(tmp_path, "http://x"), trio.Event()
    key, bodies = storage.create_upload()[0], (Body(ready), Body(ready))
    async with trio.open_nursery() as nursery:
        for body in bodies:
            nursery.start_soon(lambda body=body: put(storage, key, body, comp="blocklist"))
        await wait_all_tasks_blocked()
        read_count = sum(body.is_read for body in bodies)
        storage.delete_upload(key)
        ready.set()
    assert (read_count, os.listdir(tmp_path)) == (1, [])


async def test_uploads_blocks_and_download_urls_are_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage_module, "URLS_MAX", 1, raising=False)
    monkeypatch.setattr(storage_module, "BLOCKS_MAX", 1, raising=False)
    storage = Storage(tmp_path, "http://x")
    key = storage.create_upload()[0]
    with pytest.raises(ToolkitHttpError, match="unfinished uploads"):
        storage.create_upload()
    await put(storage, key, comp="block", blockid="a")
    await put(storage, key, comp="block", blockid="a")
    with pytest.raises(ToolkitHttpError, match="blocks"):
        await put(storage, key, comp="block", blockid="b")
    storage.delete_upload(key)
    await put(storage, storage.create_upload()[0], comp="block", blockid="b")
    urls = [storage.create_download_url(ServedDownload(FilePart(tmp_path, 0, 0))) for _ in range(2)]
    oldest, newest = (HttpRequest("GET", STORAGE_PREFIX + url.partition("sig=")[2], {}, {}, Body()) for url in urls)
    assert (await storage.handle_request(newest)).status == 200
    with pytest.raises(ToolkitHttpError, match="no upload or download"):
        await storage.handle_request(oldest)


@pytest.mark.parametrize("field", ["key", "version", "restore_keys"])
async def test_cache_keys_and_versions_are_limited(tmp_path: Path, field: str) -> None:
    storage, pack = Storage(tmp_path, "http://x"), Pack(tmp_path / "pack", 10**6)
    caches = CacheService(RunnerHarness(tmp_path).store, storage, ["refs/heads/main"], pack)
    calls = (caches.get_cache_entry_download_url, *(() if field == "restore_keys" else (caches.create_cache_entry,)))
    for call in calls:
        await call({field: ["x" * 512] if field == "restore_keys" else "x" * 512})
        with pytest.raises(ToolkitHttpError, match="512 characters"):
            await call({field: ["x" * 513] if field == "restore_keys" else "x" * 513})
    with pytest.raises(ToolkitHttpError, match="must be a list"):
        await caches.get_cache_entry_download_url({"restore_keys": 1})


def test_a_pack_whose_index_is_no_list_is_invalid(tmp_path: Path) -> None:
    (pack := tmp_path / "pack").write_bytes(b"{}" + (2).to_bytes(8))
    with pytest.raises(BadMessage):
        read_pack_untrusted(pack, "scope")
