"""Runs without a daemon try out the isolation once after the machine has started."""

from pathlib import Path

import pytest

from coterie.sandbox.isolation import probe, probe_cache
from coterie.sandbox.isolation.isolation import Confinement, Isolation, IsolationSettings
from coterie.sandbox.isolation.probe import find_isolation
from coterie.sandbox.isolation.probe_cache import ProbeCache
from coterie.sandbox.isolation.supervisors import Supervisors

BEST = Confinement(level="bwrap")


@pytest.fixture
def kept(tmp_path: Path) -> ProbeCache:
    return ProbeCache(tmp_path / "trial")


@pytest.fixture
def tried(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The levels that are tried, and work."""
    levels: list[str] = []

    async def works(isolation: Isolation, *_: object) -> None:
        levels.append(isolation.level)

    monkeypatch.setattr(probe, "probe_isolation", works)
    return levels


async def find(kept: ProbeCache, work_dir: Path) -> Isolation:
    return await find_isolation(IsolationSettings("auto"), Confinement(), Supervisors("test"), work_dir, kept)


async def test_what_has_worked_is_not_tried_again(kept: ProbeCache, tried: list[str], tmp_path: Path) -> None:
    found = await find(kept, tmp_path)
    assert tried == ["bwrap"]
    kept.save(found.confinement)
    assert await find(kept, tmp_path) == found
    assert tried == ["bwrap"]


async def test_an_answer_that_nobody_puts_back_is_gone(kept: ProbeCache, tried: list[str], tmp_path: Path) -> None:
    kept.save((await find(kept, tmp_path)).confinement)
    for _ in range(2):
        await find(kept, tmp_path)
    assert tried == ["bwrap", "bwrap"]


def test_it_holds_for_one_start_of_the_machine_and_one_confinement(
    kept: ProbeCache, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept.save(BEST)
    assert not kept.take(Confinement(level="bwrap", network=False))
    kept.save(BEST)
    (started := tmp_path / "boot_id").write_text("another")
    monkeypatch.setattr(probe_cache, "_BOOT_ID_FILE", str(started))
    assert not kept.take(BEST)


def test_a_folder_that_cannot_be_written_keeps_nothing(tmp_path: Path) -> None:
    kept = ProbeCache(tmp_path / "missing" / "trial")
    kept.save(BEST)
    assert not kept.take(BEST)
