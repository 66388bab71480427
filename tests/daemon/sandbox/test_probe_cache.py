"""Tests that standalone runs probe the sandbox only once per boot."""

from pathlib import Path

import pytest

from coterie.sandbox.isolation import probe, probe_cache
from coterie.sandbox.isolation.isolation import Confinement, Isolation, IsolationSettings
from coterie.sandbox.isolation.probe import find_isolation
from coterie.sandbox.isolation.probe_cache import ProbeCache
from coterie.sandbox.isolation.supervisors import Supervisors

BEST = Confinement(level="bwrap")


@pytest.fixture
def cache(tmp_path: Path) -> ProbeCache:
    return ProbeCache(tmp_path / "trial")


@pytest.fixture
def probed_levels(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The levels that were probed. Every probe succeeds."""
    levels: list[str] = []

    async def record_probe(isolation: Isolation, *_: object) -> None:
        levels.append(isolation.level)

    monkeypatch.setattr(probe, "probe_isolation", record_probe)
    return levels


async def find_auto_isolation(cache: ProbeCache, work_dir: Path) -> Isolation:
    return await find_isolation(IsolationSettings("auto"), Confinement(), Supervisors("test"), work_dir, cache)


async def test_cached_result_skips_the_probe(cache: ProbeCache, probed_levels: list[str], tmp_path: Path) -> None:
    isolation = await find_auto_isolation(cache, tmp_path)
    assert probed_levels == ["bwrap"]
    cache.save(isolation.confinement)
    assert await find_auto_isolation(cache, tmp_path) == isolation
    assert probed_levels == ["bwrap"]


async def test_cached_result_is_consumed_unless_saved_again(
    cache: ProbeCache, probed_levels: list[str], tmp_path: Path
) -> None:
    cache.save((await find_auto_isolation(cache, tmp_path)).confinement)
    for _ in range(2):
        await find_auto_isolation(cache, tmp_path)
    assert probed_levels == ["bwrap", "bwrap"]


def test_cache_is_valid_for_one_boot_and_one_confinement(
    cache: ProbeCache, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache.save(BEST)
    assert not cache.take(Confinement(level="bwrap", network=False))
    cache.save(BEST)
    (boot_id_file := tmp_path / "boot_id").write_text("another")
    monkeypatch.setattr(probe_cache, "_BOOT_ID_FILE", str(boot_id_file))
    assert not cache.take(BEST)


def test_unwritable_directory_caches_nothing(tmp_path: Path) -> None:
    cache = ProbeCache(tmp_path / "missing" / "trial")
    cache.save(BEST)
    assert not cache.take(BEST)


async def test_a_feature_that_was_installed_later_is_probed(
    cache: ProbeCache, probed_levels: list[str], tmp_path: Path
) -> None:
    cache.save((await find_auto_isolation(cache, tmp_path)).confinement)
    better = Confinement(slirp_program="slirp4netns", divert_program="nft")
    isolation = await find_isolation(IsolationSettings("auto"), better, Supervisors("test"), tmp_path, cache)
    assert (isolation.confinement.slirp_program, probed_levels) == ("slirp4netns", ["bwrap", "bwrap"])
