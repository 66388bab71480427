"""Tests that a slow link starts no job twice, and that the invariant detects it if claims are not acknowledged."""

import pytest

from coterie_protocols.scheduling.candidates import Candidates
from simulation.checkers import CheckFailed
from simulation.faults import Slow
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

JOBS = 4


def count_starts() -> int:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(40)
        swarm.submit("founder", independent_submit(swarm.blob("founder"), JOBS))
        await swarm.wait_for_quiescence()

    members = [Member(name, slots=JOBS) for name in ("founder", "b", "c")]
    swarm = Swarm(SwarmSettings(seed=1, acquainted=True), members, [Slow("b", 1.5, 39, 60)])
    swarm.run(scenario)
    return len(swarm.journal.attempts)


def test_every_job_starts_once_over_a_slow_link() -> None:
    assert count_starts() == JOBS


def test_invariant_fails_without_acknowledgements(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Candidates, "find_nearer_rivals", lambda *_: set())
    with pytest.raises(CheckFailed, match="a connected member has also started"):
        count_starts()
