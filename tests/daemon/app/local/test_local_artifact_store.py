"""The artifact store of `coterie workflow run`."""

import json
from pathlib import Path
from threading import Thread

import pytest

from contracts.artifact_store_contract import ArtifactStoreContract, OpenArtifactStore
from coterie.app.local.local_artifact_store import LocalArtifactStore
from coterie_protocols.clock.ops import Cache


def save_cache(store: LocalArtifactStore, directory: Path, key: str) -> Cache:
    """Add a cache of 100 bytes to the store and return it."""
    (directory / key).write_text(f"{key:100}")
    cache = Cache(key, "v", "refs/heads/main", store.put_file(directory / key), 100)
    store.add_cache(cache)
    return cache


class TestLocalArtifactStore(ArtifactStoreContract):
    @pytest.fixture
    def open_store(self, tmp_path: Path) -> OpenArtifactStore:
        return lambda: LocalArtifactStore(tmp_path / "run", tmp_path / "caches")


async def test_caches_outlive_the_run_directory(tmp_path: Path) -> None:
    save_cache(LocalArtifactStore(tmp_path / "1", tmp_path / "caches"), tmp_path, "key")
    second = LocalArtifactStore(tmp_path / "2", tmp_path / "caches")
    [cache] = second.list_caches()
    assert (await second.fetch(cache.blob)).read_text().rstrip() == "key"
    assert (await second.fetch(cache.blob)).is_relative_to(tmp_path / "caches")


async def test_least_recently_used_cache_is_evicted(tmp_path: Path) -> None:
    store = LocalArtifactStore(tmp_path / "run", tmp_path / "caches", cache_bytes_max=250)
    first, _ = save_cache(store, tmp_path, "a"), save_cache(store, tmp_path, "b")
    await store.fetch(first.blob)
    save_cache(store, tmp_path, "c")
    assert [cache.key for cache in store.list_caches()] == ["c", "a"]


def test_concurrent_runs_lose_no_caches(tmp_path: Path) -> None:
    def save_caches(name: str) -> None:
        store = LocalArtifactStore(tmp_path / name, tmp_path / "caches")
        for number in range(10):
            save_cache(store, tmp_path, f"{name}{number}")

    threads = [Thread(target=save_caches, args=(name,)) for name in "xyz"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(list(LocalArtifactStore(tmp_path / "run", tmp_path / "caches").list_caches())) == 30


def test_unused_store_creates_no_directories(tmp_path: Path) -> None:
    LocalArtifactStore(tmp_path / "run", tmp_path / "caches")
    assert list(tmp_path.iterdir()) == []


def test_unknown_cache_index_fields_are_ignored(tmp_path: Path) -> None:
    store, path = LocalArtifactStore(tmp_path / "run", tmp_path / "caches"), tmp_path / "caches" / "caches.json"
    cache = save_cache(store, tmp_path, "key")
    path.write_text(json.dumps([{**entry, "colour": "red"} for entry in json.loads(path.read_text())]))
    assert list(store.list_caches()) == [cache]


def test_opening_the_store_again_spares_an_upload_in_progress(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("content")
    LocalArtifactStore(tmp_path / "run", tmp_path / "caches").put_file(file)
    upload = tmp_path / "run/shelf/blobs/incoming/upload"
    upload.touch()
    LocalArtifactStore(tmp_path / "run", tmp_path / "caches").put_file(file)
    assert upload.exists()
