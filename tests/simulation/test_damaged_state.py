"""Only verified copies of a state count, and a damaged one is replaced."""

from dataclasses import dataclass
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio

from coterie.features.state import files
from coterie.features.state.named.upkeep import RECHECK_S
from coterie.features.state.transfer import STALL_S_MAX
from coterie.features.state.upkeep import INTERVAL_S
from simulation.job_state import StateTeam
from simulation.named_state import ADDRESS, NamedTeam
from simulation.swarm import Member, Swarm, SwarmSettings

pytestmark = pytest.mark.slow

FIRST_UNIT = b'[0, "'
SECOND_UNIT = b'[1, "'
DAMAGES = {
    "block": lambda data: data.replace(FIRST_UNIT, b"?????"),
    "header": lambda data: b"?" + data[1:],
    "schema": lambda data: data.replace(b"encoded BLOB", b"emcoded BLOB"),
    "truncated": lambda data: b"",
}
both_kinds = pytest.mark.parametrize("simulate", ["named", "unnamed"], indirect=True)


@dataclass
class Pair:
    """The machines `founder` and `a`, which both have a state."""

    team: NamedTeam | StateTeam
    directory: Path

    def get_upkeep(self, name: str):
        return self.team.upkeeps[name] if isinstance(self.team, NamedTeam) else self.team.services[name].upkeep

    def damage(self, name: str, change=DAMAGES["block"]) -> None:
        [file] = (self.directory / name).glob("*/*.db")
        data = file.read_bytes()
        assert change(data) != data
        file.write_bytes(change(data))

    def is_intact(self, name: str) -> bool:
        return any(FIRST_UNIT in file.read_bytes() for file in (self.directory / name).glob("*/*.db"))


@pytest.fixture
def simulate(request, tmp_path, monkeypatch):
    swarm = Swarm(SwarmSettings(seed=0), (Member("founder", slots=0), Member("a")), ())
    if getattr(request, "param", "named") == "named":
        team = NamedTeam(swarm, tmp_path, monkeypatch, saves=0)
    else:
        team = StateTeam(swarm, tmp_path, monkeypatch, units=2)
        team.status = "failure"

    async def start(scene) -> None:
        await team.finish(await team.submit())
        await trio.sleep(2 * INTERVAL_S)
        await scene(Pair(team, tmp_path))

    return lambda scene: swarm.run(lambda _: start(scene))


@both_kinds
def test_verify_reports_and_replaces_a_damaged_copy(simulate) -> None:
    async def scene(pair: Pair) -> None:
        for change in DAMAGES.values():
            pair.damage("a", change)
            [problem] = (await pair.get_upkeep("a").verify()).problems
            assert "has been replaced" in problem
            assert pair.is_intact("a")
            assert (await pair.get_upkeep("a").verify()).problems == []

    simulate(scene)


async def hand_over_to_a_damaged_copy(pair: Pair) -> None:
    pair.damage("founder")
    pair.team.leaving.add("a")
    assert await pair.get_upkeep("a").hand_over() == []
    assert pair.is_intact("founder"), "a damaged copy has counted"


@both_kinds
def test_a_hand_over_replaces_a_damaged_copy(simulate, monkeypatch) -> None:
    monkeypatch.setattr(files, "REVERIFIED_BYTES_PER_S", 1)  # repair would still accept the last verification
    simulate(hand_over_to_a_damaged_copy)


@both_kinds
def test_the_check_fails_without_verification(simulate, monkeypatch) -> None:
    monkeypatch.setattr(files.StateFiles, "verify", AsyncMock())
    with pytest.raises(ExceptionGroup) as failure:
        simulate(hand_over_to_a_damaged_copy)
    assert "a damaged copy has counted" in repr(failure.value)


@both_kinds
def test_a_hand_over_waits_for_a_slow_verification(simulate, monkeypatch) -> None:
    async def read_slowly(*_) -> None:
        await trio.sleep(2 * STALL_S_MAX)

    async def scene(pair: Pair) -> None:
        monkeypatch.setattr(files, "read_trees", read_slowly)
        assert await pair.get_upkeep("a").hand_over() == []

    simulate(scene)


def test_a_damaged_copy_that_is_in_use_does_not_count(simulate) -> None:
    async def scene(pair: Pair) -> None:
        pair.damage("founder")
        async with pair.team.clients["founder"].store.open(ADDRESS):
            assert await pair.get_upkeep("a").hand_over() == [1]

    simulate(scene)


def test_repair_finds_damage_in_an_idle_state(simulate) -> None:
    async def scene(pair: Pair) -> None:
        pair.damage("founder")
        await trio.sleep(RECHECK_S)
        assert pair.is_intact("founder")

    simulate(scene)


@pytest.mark.parametrize("name", ["a", "founder"])
def test_a_job_continues_if_either_copy_is_damaged(simulate, name: str) -> None:
    async def scene(pair: Pair) -> None:
        pair.damage(name)
        await pair.team.finish(await pair.team.submit())
        assert list(map(len, pair.team.starts)) == [0, 1]
        await trio.sleep(2 * INTERVAL_S)
        assert pair.is_intact(name)

    simulate(scene)


def test_the_intact_versions_of_a_damaged_file_remain(simulate) -> None:
    async def scene(pair: Pair) -> None:
        await pair.team.finish(await pair.team.submit())
        for name in ("a", "founder"):
            pair.damage(name, lambda data: data.replace(SECOND_UNIT, b"?????"))
        for _ in range(2):
            problems = (await pair.get_upkeep("a").verify()).problems
            assert problems[-1].endswith("coterie state upload prices --version 1")
        await pair.team.get_service().roll_back(ADDRESS, 1)
        assert (await pair.get_upkeep("a").verify()).problems == []

    simulate(scene)
