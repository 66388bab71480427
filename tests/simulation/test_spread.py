"""Tests that the jobs of a run spread over idle members, and that repositories take turns."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from math import ceil
from random import Random

import pytest

from coterie_protocols.clock.ops import RunFacts, Submit, TaskSpec
from coterie_protocols.clock.placement import LargeInput
from coterie_protocols.priority_queue import AGING_S
from coterie_protocols.resources import GIB
from simulation.end import check_final_state
from simulation.faults import Delay
from simulation.runner import Attempt, Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import DEFERRED, independent_submit
from support.nightly import mark_nightly

START_S = 20.0
JOB_S = 10.0
Push = tuple[float, Callable[[Swarm], Submit]]


def list_members(count: int, slots: int) -> list[Member]:
    return [Member(name, slots=slots) for name in ("founder", *(f"m{number}" for number in range(1, count)))]


def simulate(members: Sequence[Member], pushes: Sequence[Push], seed: int = 1, job_s: float = JOB_S) -> list[Attempt]:
    """Submit each run after its delay, and return the attempts, of which every task has one."""
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=job_s, sigma=0.0)), members, [Delay(0.001, 0.1)])

    async def scenario(swarm: Swarm) -> None:
        for delay_s, build in pushes:
            await swarm.until(START_S + delay_s)
            swarm.submit("founder", build(swarm))
        await swarm.until(START_S + pushes[-1][0] + 1)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    attempts = swarm.journal.attempts
    assert len({(attempt.run, attempt.task) for attempt in attempts}) == len(attempts)
    return attempts


def push(*tasks: TaskSpec, at_s: float = 0.0, repository: str = "", priority: float = 3.0) -> Push:
    def build(swarm: Swarm) -> Submit:
        op = independent_submit(swarm.blob("founder"), 1)
        return replace(op, tasks=tasks, priority=priority, facts=RunFacts(repository=repository))

    return at_s, build


def list_jobs(name: str, count: int, *needs: str, labels: tuple[str, ...] = ()) -> list[TaskSpec]:
    return [TaskSpec(f"{name}{number}", f"{name}{number}", needs, labels) for number in range(count)]


def count_starts(attempts: Sequence[Attempt], name: str) -> Counter[str]:
    return Counter(attempt.machine for attempt in attempts if attempt.task.startswith(name))


@pytest.mark.parametrize("seed", [*range(1, 5), *mark_nightly(range(5, 200))])
def test_no_idle_member_starts_more_than_its_share(seed: int) -> None:
    rng = Random(seed)
    count, slots = rng.randint(2, 5), rng.randint(2, 4)
    sizes = {name: rng.randint(2, count * slots) for name in ("build", "test")}
    builds = list_jobs("build", sizes["build"])
    tests = list_jobs("test", sizes["test"], *(job.id for job in builds))
    attempts = simulate(list_members(count, slots), [push(*builds, *tests)], seed)
    for name, size in sizes.items():
        starts = count_starts(attempts, name)
        assert (starts.total(), max(starts.values())) == (size, ceil(size / count))
        started_s = [attempt.started_s for attempt in attempts if attempt.task.startswith(name)]
        assert max(started_s) - min(started_s) < 1.0, "no job waited for an absent assignee"


@pytest.mark.parametrize("size", [3, 7])
def test_jobs_that_end_before_their_siblings_are_claimed_still_count(size: int) -> None:
    pushes = [push(*list_jobs("test", size), at_s=3 * number) for number in range(6)]
    attempts = simulate(list_members(3, 4), pushes, job_s=0.02)
    assert max(Counter((attempt.run, attempt.machine) for attempt in attempts).values()) == ceil(size / 3)


def test_matrix_that_is_known_only_at_run_time_spreads() -> None:
    pushes = [push(TaskSpec(f"test{DEFERRED}", "test", (), (), deferred=True), at_s=30 * number) for number in range(4)]
    attempts = [attempt for attempt in simulate(list_members(3, 8), pushes) if not attempt.task.endswith(DEFERRED)]
    for run in {attempt.run for attempt in attempts}:
        starts = count_starts([attempt for attempt in attempts if attempt.run == run], "test")
        assert max(starts.values()) == ceil(starts.total() / 3)


def test_members_that_are_full_or_lack_the_label_get_no_share() -> None:
    linux = frozenset({"linux"})
    members = [Member("founder", slots=8), Member("full", labels=linux | {"full"}, slots=1)]
    members += [Member(name, labels=linux, slots=8) for name in ("a", "b")]
    pushes = [push(*list_jobs("other", 1, labels=("full",))), push(*list_jobs("test", 8, labels=("linux",)), at_s=2)]
    assert count_starts(simulate(members, pushes), "test") == {"a": 4, "b": 4}


def test_shares_follow_the_slots_of_unequal_members() -> None:
    attempts = simulate([Member("founder", slots=12), Member("laptop", slots=4)], [push(*list_jobs("test", 8))])
    assert count_starts(attempts, "test") == {"founder": 6, "laptop": 2}


def test_jobs_that_may_be_skipped_displace_no_others() -> None:
    jobs = [replace(job, conditional=number % 2 == 0) for number, job in enumerate(list_jobs("job", 6))]
    attempts = simulate(list_members(3, 4), [push(*jobs, at_s=15 * number) for number in range(3)])
    certain = [attempt for attempt in attempts if attempt.task in ("job1", "job3", "job5")]
    assert len({(attempt.run, attempt.machine) for attempt in certain}) == len(certain)


@pytest.mark.parametrize(("size_bytes", "machines"), [(2**21, 3), (2**25, 3), (4 * GIB, 1)])
def test_only_a_large_cache_keeps_jobs_on_its_member(size_bytes: int, machines: int) -> None:
    def build(swarm: Swarm) -> Submit:
        op, cache = independent_submit(swarm.blob("founder"), 3), swarm.blob("founder", b"cache")
        return replace(op, large_inputs=tuple(LargeInput(cache, size_bytes, task.id) for task in op.tasks))

    assert len(count_starts(simulate(list_members(3, 4), [(0.0, build)]), "job")) == machines


def list_order(attempts: Sequence[Attempt]) -> list[str]:
    return [attempt.task.rstrip("0123456789") for attempt in attempts]


@pytest.mark.parametrize("members", [1, 3])
@pytest.mark.parametrize("waited_s", [5.0, *mark_nightly([2.5 * AGING_S])])
def test_quiet_repository_gets_the_next_slot(members: int, waited_s: float) -> None:
    backlog = push(*list_jobs("busy", members * (int(waited_s / JOB_S) + 4)), repository="acme/busy")
    quiet = push(*list_jobs("quiet", 1), at_s=waited_s, repository="acme/quiet")
    attempts = simulate(list_members(members, 1), [backlog, quiet])
    later = [attempt for attempt in attempts if attempt.started_s > START_S + waited_s + 1]
    assert list_order(later).index("quiet") < members


def test_repositories_take_turns_on_one_slot() -> None:
    pushes = [push(*list_jobs(name, 3), at_s=number, repository=name) for number, name in enumerate("abc")]
    assert list_order(simulate(list_members(1, 1), pushes)) == [*"abc"] * 3


def test_slots_are_shared_across_members() -> None:
    """Each member has one slot, so none could balance the repositories by its own jobs."""
    pushes = [
        push(*list_jobs(name, 1), at_s=min(number, 4 + number / 10), repository=name)
        for number, name in enumerate("aaaaaaaabbbb")
    ]
    assert Counter(list_order(simulate(list_members(4, 1), pushes)[4:8])) == {"a": 2, "b": 2}
