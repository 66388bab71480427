"""The artifact store of `coterie workflow run`."""

import json
from pathlib import Path
from threading import Thread

import pytest

from contracts.artifact_store_contract import ArtifactStoreContract, OpenArtifactStore
from coterie.local.local_artifact_store import LocalArtifactStore
from coterie_protocols.clock.ops import Cache


def saved(store: LocalArtifactStore, folder: Path, key: str) -> Cache:
    """A cache of 100 bytes."""
    (folder / key).write_text(f"{key:100}")
    cache = Cache(key, "v", "refs/heads/main", store.put_file(folder / key), 100)
    store.add_cache(cache)
    return cache


class TestLocalArtifactStore(ArtifactStoreContract):
    @pytest.fixture
    def open_store(self, tmp_path: Path) -> OpenArtifactStore:
        return lambda: LocalArtifactStore(tmp_path / "run", tmp_path / "caches")


async def test_caches_outlive_the_folder_of_their_run(tmp_path: Path) -> None:
    saved(LocalArtifactStore(tmp_path / "1", tmp_path / "caches"), tmp_path, "key")
    second = LocalArtifactStore(tmp_path / "2", tmp_path / "caches")
    [cache] = second.list_caches()
    assert (await second.fetch(cache.blob)).read_text().rstrip() == "key"
    assert (await second.fetch(cache.blob)).is_relative_to(tmp_path / "caches")


async def test_the_cache_that_was_not_used_longest_makes_room(tmp_path: Path) -> None:
    store = LocalArtifactStore(tmp_path / "run", tmp_path / "caches", cache_bytes_max=250)
    first, _ = saved(store, tmp_path, "a"), saved(store, tmp_path, "b")
    await store.fetch(first.blob)
    saved(store, tmp_path, "c")
    assert [cache.key for cache in store.list_caches()] == ["c", "a"]


def test_runs_at_the_same_time_lose_no_cache(tmp_path: Path) -> None:
    def keep(name: str) -> None:
        store = LocalArtifactStore(tmp_path / name, tmp_path / "caches")
        for number in range(10):
            saved(store, tmp_path, f"{name}{number}")

    threads = [Thread(target=keep, args=(name,)) for name in "xyz"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(list(LocalArtifactStore(tmp_path / "run", tmp_path / "caches").list_caches())) == 30


def test_a_run_that_keeps_nothing_makes_no_folder(tmp_path: Path) -> None:
    LocalArtifactStore(tmp_path / "run", tmp_path / "caches")
    assert list(tmp_path.iterdir()) == []


def test_what_a_newer_version_notes_of_a_cache_beside_is_passed_over(tmp_path: Path) -> None:
    store, path = LocalArtifactStore(tmp_path / "run", tmp_path / "caches"), tmp_path / "caches" / "caches.json"
    kept = saved(store, tmp_path, "key")
    path.write_text(json.dumps([{**each, "colour": "red"} for each in json.loads(path.read_text())]))
    assert list(store.list_caches()) == [kept]
