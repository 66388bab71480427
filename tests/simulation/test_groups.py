"""Concurrency groups, occasions and deferred jobs while machines submit at random, are cut off, and die."""

from dataclasses import replace
from random import Random

import pytest

from coterie_protocols.clock.ops import ConcurrencyGroup, TaskSpec, TriggerKey
from simulation.end import check_the_end
from simulation.faults import Crash, Cut, Fault
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import DEFERRED, grouped_submit
from support.nightly import mark_nightly

NAMES = ("founder", "m1", "m2", "m3", "m4")
DEPLOY = TaskSpec("deploy", "deploy", (), (), group=ConcurrencyGroup("deploy", pending_max=100))


def crowd(seed: int, faults: list[Fault], runs: int = 12) -> Swarm:
    """Machines that start runs of one group at random moments, many at the same."""
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=1.0)), [Member(name) for name in NAMES], faults)
    chance = Random(f"{seed}/groups")

    async def scene(swarm: Swarm) -> None:
        await swarm.until(15)
        for _ in range(runs):
            await swarm.until(swarm.medium.now() + chance.choice((0.0, 0.0, 0.01, 0.1, 2.0)))
            name = chance.choice(NAMES)
            group = ConcurrencyGroup("deploy", chance.random() < 0.2, chance.choice((1, 100)))
            tasks = (TaskSpec("t" + DEFERRED, "t", (), (), deferred=True), TaskSpec("u", "u", ("t",), ()))
            run = grouped_submit(swarm.blob(name), group, *tasks)
            if chance.random() < 0.4:
                run = grouped_submit(swarm.blob(name), ConcurrencyGroup("other", pending_max=100), DEPLOY)
            swarm.submit(name, run)
        await swarm.peace()
        check_the_end(swarm, calm_from_s=0 if not faults else 80)

    swarm.run(scene)
    return swarm


@pytest.mark.parametrize("seed", [0, 1, 2, *mark_nightly(range(3, 8))])
def test_never_two_of_a_group_while_all_see_each_other(seed: int) -> None:
    swarm = crowd(seed, [])
    assert any(attempt.task == "u" for attempt in swarm.journal.attempts)


@pytest.mark.parametrize("seed", [0, 1, *mark_nightly(range(2, 4))])
def test_they_take_turns_again_after_a_partition_and_deaths(seed: int) -> None:
    cut = Cut(frozenset(NAMES[:2]), frozenset(NAMES[2:]), 14, 30)
    crowd(seed, [cut, Crash("m1", 16.5, 60), Crash("m3", 20, 60)])


def test_peers_that_do_not_hear_each_other_start_a_run_each_and_one_counts() -> None:
    swarm = Swarm(
        SwarmSettings(seed=1, work=Work(median_s=20.0, sigma=0.0)),
        [Member(name) for name in NAMES],
        [Cut(frozenset(NAMES[:2]), frozenset(NAMES[2:]), 10, 30)],
    )

    async def scene(swarm: Swarm) -> None:
        await swarm.until(15)
        for name in ("founder", "m4"):
            run = grouped_submit(swarm.blob(name), ConcurrencyGroup(name))
            swarm.submit(name, replace(run, trigger_key=TriggerKey("nightly", "0 5 * * */1")))
        await swarm.peace()
        check_the_end(swarm)

    swarm.run(scene)
    assert sum(attempt.finished for attempt in swarm.journal.attempts) in (1, 2)
    assert len(swarm.acknowledged) == 2
