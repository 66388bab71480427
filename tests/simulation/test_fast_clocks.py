"""Tests that a machine whose clock is hours ahead starts no scheduled run early, and makes none get lost or repeat."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

import pytest

from coterie_protocols.clock.ops import Register, Unregister
from coterie_protocols.presence.member_clocks import MemberClocks
from simulation.end import check_final_state
from simulation.faults import Crash, Fault, Partition, Skew
from simulation.machine import WALL_MS_AT_START
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings

THREE: Final = ("founder", "m1", "m2")
AHEAD_S: Final = 3 * 3600 + 20.0
FIRST_S: Final = (120_000 - WALL_MS_AT_START % 120_000) / 1000
TIMES_S: Final = [FIRST_S + 120 * number for number in range(3)]
"""The simulated times at which the schedule is due."""
LATE_S_MAX: Final = 30.0
JUMP: Final = Skew("founder", 10.0, AHEAD_S)


def find_violations(faults: Sequence[Fault], names: Sequence[str] = THREE, **options: object) -> set[str]:
    """Register a schedule on the founder, which runs all jobs, and compare the jobs' starts with the true time."""
    members = [Member(name, slots=2 if name == "founder" else 0) for name in names]
    swarm = Swarm(SwarmSettings(seed=1, work=Work(median_s=1.0, sigma=0.1)), members, faults)
    violations: set[str] = set()

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(5)
        founder, schedules = swarm.machines["founder"], (("*/2 * * * *", "UTC"),)
        founder.register(Register("tick", swarm.blob("founder"), None, ("schedule",), schedules, **options))
        await swarm.until(TIMES_S[-1] + LATE_S_MAX)
        founder.register(Unregister("tick"))
        await swarm.wait_for_quiescence()
        check_final_state(swarm)
        due_s = {
            run.id: (int(run.origin.trigger_key.key.rpartition("/")[2]) - WALL_MS_AT_START) / 1000
            for run in founder.replica.state.runs
        }
        counts = Counter(due_s.values())
        checks = {
            "early": any(attempt.started_s < due_s[attempt.run] - 1 for attempt in swarm.journal.attempts),
            "late": any(attempt.started_s > due_s[attempt.run] + LATE_S_MAX for attempt in swarm.journal.attempts),
            "lost": any(counts[at_s] == 0 for at_s in TIMES_S),
            "repeated": any(count > 1 for count in counts.values()),
        }
        violations.update(name for name, is_violated in checks.items() if is_violated)

    swarm.run(scenario)
    return violations


@pytest.mark.parametrize(
    "faults",
    [
        pytest.param([JUMP], id="jumps"),
        pytest.param([Skew("founder", 0.5, AHEAD_S)], id="registers while ahead"),
        pytest.param([Crash("founder", 10.0, 5.0), Skew("founder", 12.0, AHEAD_S)], id="boots ahead"),
        pytest.param([JUMP, Skew("founder", TIMES_S[1] - 30, -AHEAD_S)], id="is corrected"),
        pytest.param(
            [
                Partition(frozenset(THREE[:1]), frozenset(THREE[1:]), TIMES_S[0] + 10, TIMES_S[1] - 20, notice_s=1.0),
                JUMP,
            ],
            id="is cut off",
        ),
        pytest.param([Skew("m1", 10.0, -AHEAD_S)], id="another is behind"),
    ],
)
def test_one_wrong_clock_of_three_does_not_affect_schedules(faults: list[Fault]) -> None:
    assert find_violations(faults, missed="all") == set()


def test_fast_machine_of_two_starts_its_shared_workflow_on_time() -> None:
    assert find_violations([JUMP], THREE[:2], shared=True) == set()


def isolate_and_restart(until_s: float) -> list[Fault]:
    return [
        Partition(frozenset(THREE[:1]), frozenset(THREE[1:2]), 20.0, until_s, notice_s=1.0),
        Crash("founder", 21.0, 5.0),
        Crash("founder", 35.0, 2.0),
    ]


@pytest.mark.parametrize("missed", ["latest", "all"])
def test_fast_machine_remembers_its_lead_when_it_restarts_alone(missed: str) -> None:
    faults = [JUMP, *isolate_and_restart(TIMES_S[1] + 40)]
    assert find_violations(faults, THREE[:2], shared=True, missed=missed) == set()


def test_remembered_lead_ends_with_the_first_heartbeat_if_the_clock_was_corrected() -> None:
    faults = [JUMP, *isolate_and_restart(45.0), Skew("founder", 23.0, -AHEAD_S)]
    assert find_violations(faults, THREE[:2], shared=True, missed="all") == set()


def test_end_time_from_a_fast_clock_does_not_count_as_an_overlap() -> None:
    assert find_violations([JUMP], THREE[:2], overlap="skip") == set()


def test_runs_start_early_without_the_comparison_of_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemberClocks, "compute_lead_ms", lambda *_: 0)
    assert {"early", "lost"} <= find_violations([JUMP], THREE[:2], shared=True)
