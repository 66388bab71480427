"""Runs without a daemon try out the isolation once after the machine has started."""

from pathlib import Path

import pytest

from coterie.sandbox.isolation import isolation_trial, kept_trial
from coterie.sandbox.isolation.isolation import Confinement, Isolation, IsolationSettings
from coterie.sandbox.isolation.isolation_trial import find_isolation
from coterie.sandbox.isolation.kept_trial import KeptTrial
from coterie.sandbox.isolation.supervisors import Supervisors

BEST = Confinement(level="bwrap")


@pytest.fixture
def kept(tmp_path: Path) -> KeptTrial:
    return KeptTrial(tmp_path / "trial")


@pytest.fixture
def tried(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The levels that are tried, and work."""
    levels: list[str] = []

    async def works(isolation: Isolation, *_: object) -> None:
        levels.append(isolation.level)

    monkeypatch.setattr(isolation_trial, "refusal", works)
    return levels


async def find(kept: KeptTrial, work_dir: Path) -> Isolation:
    return await find_isolation(IsolationSettings("auto"), Confinement(), Supervisors("test"), work_dir, kept)


async def test_what_has_worked_is_not_tried_again(kept: KeptTrial, tried: list[str], tmp_path: Path) -> None:
    found = await find(kept, tmp_path)
    assert tried == ["bwrap"]
    kept.keep(found.confinement)
    assert await find(kept, tmp_path) == found
    assert tried == ["bwrap"]


async def test_an_answer_that_nobody_puts_back_is_gone(kept: KeptTrial, tried: list[str], tmp_path: Path) -> None:
    kept.keep((await find(kept, tmp_path)).confinement)
    for _ in range(2):
        await find(kept, tmp_path)
    assert tried == ["bwrap", "bwrap"]


def test_it_holds_for_one_start_of_the_machine_and_one_confinement(
    kept: KeptTrial, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept.keep(BEST)
    assert not kept.take(Confinement(level="bwrap", network=False))
    kept.keep(BEST)
    (started := tmp_path / "boot_id").write_text("another")
    monkeypatch.setattr(kept_trial, "_STARTED", str(started))
    assert not kept.take(BEST)


def test_a_folder_that_cannot_be_written_keeps_nothing(tmp_path: Path) -> None:
    kept = KeptTrial(tmp_path / "missing" / "trial")
    kept.keep(BEST)
    assert not kept.take(BEST)
