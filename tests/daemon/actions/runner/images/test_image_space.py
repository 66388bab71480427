"""Tests the size limit for the machine's images and layers."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from coterie.actions.runner.images.image_space import ImageSpace
from coterie.actions.runner.images.image_stores import open_job_stores
from coterie.actions.runner.images.store_directories import hash_name
from support.image_stores import make_store


async def test_the_least_recently_used_go_first_and_shared_layers_count_once(tmp_path: Path) -> None:
    store = make_store(tmp_path / "official", {"old": (1, 10), "new": (3, 20), "older": (0, 5)}, base_size=100)
    oversized = make_store(tmp_path / "other", {"huge": (9, 1000)})
    (layers := tmp_path / "layers/scope-1-7-a").mkdir(parents=True)
    space = ImageSpace(tmp_path, pytest.fail)
    assert await space.trim(None) == []
    assert space.size_bytes == 1142
    assert sorted(await space.trim(130)) == [5, 10, 1000]
    assert [id_ for _, id_ in store.list_entries()] == ["new"]
    assert (layers.exists(), oversized.directory.exists()) == (True, False)
    await space.trim(0)
    assert (store.directory.exists(), layers.exists()) == (False, False)


async def test_a_store_outlasts_its_jobs_but_not_a_stream_of_new_ones(tmp_path: Path) -> None:
    stores = [make_store(tmp_path / "images" / name, {"app": (1, 10)}) for name in ("official", hash_name("main"))]
    space = ImageSpace(tmp_path / "images", pytest.fail)
    async with AsyncExitStack() as later_jobs:
        async with open_job_stores(tmp_path / "images", ["main"], tmp_path / "1", saves=True):
            assert await space.trim(0) == []
            assert all(store.find("app") for store in stores)
            await space.trim(20)
            assert not any(store.is_closed for store in stores)
            await space.trim(0)
            later = open_job_stores(tmp_path / "images", ["main"], tmp_path / "2", saves=True)
            assert [store.directory for store in (await later_jobs.enter_async_context(later)).readable] == [
                tmp_path / "2"
            ]
        assert await space.trim(0) == [10, 10]
    assert not list((tmp_path / "images").iterdir())


async def test_runs_without_a_daemon_have_a_limit(tmp_path: Path) -> None:
    small, large = (make_store(tmp_path / str(size), {"app": (1, size)}) for size in (1, 2**60))
    await ImageSpace(tmp_path, pytest.fail).trim_standalone()
    assert (small.directory.exists(), large.directory.exists()) == (True, False)
