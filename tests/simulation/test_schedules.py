"""A registered workflow runs once at each of its times, whichever machines are up, cut off, or wrong about the time."""

from collections.abc import Sequence
from random import Random
from typing import Final

import pytest

from coterie_protocols.clock.ops import MissedRunPolicy, Register, TriggerKey, Unregister
from coterie_protocols.scheduling.run import Run
from simulation.checkers import require
from simulation.end import check_the_end
from simulation.faults import Crash, Cut, Fault, Lose, Restart, Skew
from simulation.machine import WALL_MS_AT_START
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from support.nightly import mark_nightly

CRON: Final = "*/2 * * * *"
NAMES: Final = ("founder", "m1", "m2", "m3", "m4")
TROUBLE_S: Final = 700.0
END_S: Final = 900.0
FIRST_S: Final = (120_000 - WALL_MS_AT_START % 120_000) / 1000
"""The first time at which the schedule is due, in the swarm's time."""
TIMES_S: Final = [FIRST_S + 120 * number for number in range(7)]


def play(seed: int, faults: Sequence[Fault], missed: MissedRunPolicy = "all") -> dict[float, list[Run]]:
    """The runs for each time that has come, once there is peace; the first is the one that counts."""
    work = Work(median_s=2.0, sigma=0.5)
    swarm = Swarm(SwarmSettings(seed=seed, work=work), [Member(name) for name in NAMES], faults)
    found: dict[float, list[Run]] = {}

    async def scene(swarm: Swarm) -> None:
        await swarm.until(5)
        plan = swarm.blob("founder")
        swarm.machines["founder"].register(Register("tick", plan, None, ("schedule",), ((CRON, "UTC"),), missed))
        await swarm.until(END_S)
        swarm.machines["founder"].register(Unregister("tick"))
        await swarm.peace()
        check_the_end(swarm)
        state = swarm.machines["m1"].replica.state
        for at_s in TIMES_S:
            occasion = TriggerKey("tick", f"schedule/{CRON}/{WALL_MS_AT_START + int(1000 * at_s)}")
            runs = [run for run in state.runs if run.submission and run.submission.op.trigger_key == occasion]
            require(
                sum(not run.invalidation for run in runs) == bool(runs), "swarm", f"{len(runs)} runs count for {at_s}"
            )
            found[at_s] = sorted(runs, key=lambda run: bool(run.invalidation))
        require(len(state.runs) == sum(map(len, found.values())), "swarm", "runs for times that never came")

    swarm.run(scene)
    return found


def random_faults(chance: Random) -> list[Fault]:
    """Crashes, partitions, lost gossip, and clocks that are some seconds wrong."""
    faults: list[Fault] = [Lose(0.2, 10, TROUBLE_S)]
    for name in NAMES:
        faults.append(Skew(name, 1.0, chance.uniform(-4, 4)))
        at_s = chance.uniform(10, TROUBLE_S - 60)
        kind = chance.choice((Crash, Restart))
        faults.append(kind(name, at_s, chance.choice((1.0, 50.0))))
    for _ in range(2):
        side = frozenset(chance.sample(NAMES, 2))
        from_s = chance.uniform(10, TROUBLE_S - 80)
        faults.append(Cut(side, frozenset(NAMES) - side, from_s, from_s + chance.choice((5.0, 70.0)), notice_s=1.0))
    return faults


@pytest.mark.parametrize("seed", [0, 1, *mark_nightly(range(2, 6))])
def test_each_time_has_one_run_that_counts_whatever_happens(seed: int) -> None:
    for at_s, runs in play(seed, random_faults(Random(f"{seed}/schedules"))).items():
        assert runs, f"nobody started the run of {at_s}"


def test_without_partitions_nobody_ever_starts_a_second_run() -> None:
    faults = [Crash(name, TIMES_S[number + 1] - 5, 30.0) for number, name in enumerate(NAMES)]
    assert [len(runs) for runs in play(1, faults).values()] == [1] * len(TIMES_S)


@pytest.mark.parametrize(("missed", "expected"), [("all", 7), ("latest", 5), ("skip", 4)])
def test_what_all_missed_is_made_up_for_by_the_rule(missed: MissedRunPolicy, expected: int) -> None:
    down_s = TIMES_S[4] - TIMES_S[2] + 90  # the third, fourth and fifth time pass while nobody is there
    faults = [Crash(name, TIMES_S[2] - 20 + number, 20 + down_s - number) for number, name in enumerate(NAMES)]
    runs = play(2, faults, missed)
    assert sum(map(bool, runs.values())) == expected
    assert all(len(each) <= 1 for each in runs.values())
