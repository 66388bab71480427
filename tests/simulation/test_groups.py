"""Tests concurrency groups, trigger keys and deferred jobs under random submissions, partitions and crashes."""

from dataclasses import replace
from random import Random

import pytest

from coterie_protocols.clock.ops import Cancel, ConcurrencyGroup, TaskSpec, TriggerKey
from coterie_protocols.workflow.planning.call_tasks import split_call
from simulation.end import check_final_state
from simulation.faults import Crash, Fault, Partition
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import DEFERRED, LABELS, grouped_submit
from support.nightly import mark_nightly

NAMES = ("founder", "m1", "m2", "m3", "m4")
DEPLOY = TaskSpec("deploy", "deploy", (), (), group=ConcurrencyGroup("deploy", pending_max=100))


def simulate(seed: int, faults: list[Fault], runs: int = 12) -> Swarm:
    """Simulate machines that submit runs of one group at random, often simultaneously."""
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=1.0)), [Member(name) for name in NAMES], faults)
    rng = Random(f"{seed}/groups")

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(15)
        for _ in range(runs):
            await swarm.until(swarm.medium.now() + rng.choice((0.0, 0.0, 0.01, 0.1, 2.0)))
            name = rng.choice(NAMES)
            group = ConcurrencyGroup("deploy", rng.random() < 0.2, rng.choice((1, 100)))
            tasks = (TaskSpec("t" + DEFERRED, "t", (), (), deferred=True), TaskSpec("u", "u", ("t",), ()))
            run = grouped_submit(swarm.blob(name), group, *tasks)
            if rng.random() < 0.4:
                run = grouped_submit(swarm.blob(name), ConcurrencyGroup("other", pending_max=100), DEPLOY)
            swarm.submit(name, run)
        await swarm.wait_for_quiescence()
        check_final_state(swarm, calm_from_s=0 if not faults else 80)

    swarm.run(scenario)
    return swarm


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 8))])
def test_group_is_exclusive_without_partitions(seed: int) -> None:
    swarm = simulate(seed, [])
    assert any(attempt.task == "u" for attempt in swarm.journal.attempts)


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 4))])
def test_group_is_exclusive_again_after_a_partition_and_crashes(seed: int) -> None:
    cut = Partition(frozenset(NAMES[:2]), frozenset(NAMES[2:]), 14, 30)
    simulate(seed, [cut, Crash("m1", 16.5, 60), Crash("m3", 20, 60)])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, *mark_nightly(range(2, 24))])
def test_runs_that_need_each_others_groups_finish(seed: int) -> None:
    rng = Random(f"{seed}/deadlocks")
    faults: list[Fault] = [Partition(frozenset(NAMES[:1]), frozenset(NAMES[1:3]), 14, 30)] if seed % 2 else []
    work = Work(median_s=1.0, fail_share=0.2)
    members = [Member(name, labels=frozenset(LABELS)) for name in NAMES[:3]]
    swarm = Swarm(SwarmSettings(seed=seed, work=work), members, faults)

    async def scenario(swarm: Swarm) -> None:
        for index in range(12):
            await swarm.until(15 + index)
            outer, *inner = (ConcurrencyGroup(name, pending_max=100) for name in rng.sample("abc", 3))
            jobs = (TaskSpec(f"in {group.name}", group.name, ("build",), (), group=group) for group in inner)
            tasks = (TaskSpec("build", "build", (), ()), *jobs, *split_call(TaskSpec("call", "call", (), ())))
            name = rng.choice(NAMES[:3])
            swarm.submit(name, replace(grouped_submit(swarm.blob(name), outer, *tasks), retries=1))
        await swarm.wait_for_quiescence()
        check_final_state(swarm, calm_from_s=80 if faults else 0)

    swarm.run(scenario)
    ops = (op for event in swarm.checkers.events.values() for op in event.ops)
    assert any(isinstance(op, Cancel) and op.reason.startswith("deadlock") for op in ops)


def test_deadlock_ends_although_the_member_that_should_cancel_has_just_failed() -> None:
    members = [Member("founder", slots=2), Member("m1", slots=0), Member("m2", slots=0)]
    work = Work(median_s=3.0, sigma=0.0)
    swarm = Swarm(SwarmSettings(seed=1, work=work), members, [Crash("m1", 23.65, 500, notice_s=15.0)])

    async def scenario(swarm: Swarm) -> None:
        for at_s, name, (held, needed) in ((20.0, "founder", "ab"), (20.2, "m1", "ba")):
            await swarm.until(at_s)
            second = TaskSpec("second", "second", ("first",), (), group=ConcurrencyGroup(needed))
            tasks = (TaskSpec("first", "first", (), ()), second)
            swarm.submit(name, grouped_submit(swarm.blob(name), ConcurrencyGroup(held), *tasks))
        await swarm.until(100)
        state = swarm.machines["founder"].replica.state
        assert [state.run(id).get_status(state.authority) for id in swarm.acknowledged] == ["cancelled", "success"]

    swarm.run(scenario)


def test_only_one_of_two_partitioned_runs_with_a_trigger_key_counts() -> None:
    swarm = Swarm(
        SwarmSettings(seed=1, work=Work(median_s=20.0, sigma=0.0)),
        [Member(name) for name in NAMES],
        [Partition(frozenset(NAMES[:2]), frozenset(NAMES[2:]), 10, 30)],
    )

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(15)
        for name in ("founder", "m4"):
            run = grouped_submit(swarm.blob(name), ConcurrencyGroup(name))
            swarm.submit(name, replace(run, trigger_key=TriggerKey("nightly", "0 5 * * */1")))
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    assert sum(attempt.finished for attempt in swarm.journal.attempts) in (1, 2)
    assert len(swarm.acknowledged) == 2
