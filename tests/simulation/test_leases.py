"""Tests which machine holds a task and when another one takes it over."""

from dataclasses import replace
from functools import cache
from typing import Final

import pytest
import trio

from coterie_protocols.clock.ops import ExecutionGuarantee, Submit
from simulation.checkers import CheckFailed
from simulation.end import check_final_state
from simulation.faults import Crash, Fault, Partition
from simulation.machine import Machine
from simulation.runner import Attempt, Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit
from support.nightly import mark_nightly

LONG: Final = Work(median_s=30.0, sigma=0.0)
SUBMITTED_AT_S: Final = 22.0
FAULT_AT_S: Final = 30.0
SEEDS: Final = (1, *mark_nightly((0, 2, 3, 4)))
NAMES: Final = ("founder", "m1", "m2", "m3", "m4")


def make_single_task_op(swarm: Swarm, guarantee: ExecutionGuarantee = "normal") -> Submit:
    return replace(independent_submit(swarm.blob("founder"), 1), guarantee=guarantee)


def attempts_after(
    fault: Fault | None,
    *,
    seed: int = 1,
    lease_s: float = 3.0,
    stop: bool = False,
    guarantee: ExecutionGuarantee = "normal",
) -> list[Attempt]:
    """Simulate one long task with a fault partway through, and return its attempts in start order."""
    members = [Member(name, slots=1) for name in NAMES]
    settings = SwarmSettings(seed=seed, work=LONG, lease_s=lease_s, stop_when_isolated=stop, acquainted=True)
    swarm = Swarm(settings, members, [] if fault is None else [fault])

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(SUBMITTED_AT_S)
        swarm.submit("founder", make_single_task_op(swarm, guarantee))
        await swarm.until(FAULT_AT_S + 120)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    return swarm.journal.attempts


@cache
def _simulate_without_faults(seed: int, guarantee: ExecutionGuarantee) -> list[Attempt]:
    return attempts_after(None, seed=seed, guarantee=guarantee)


def holder(seed: int = 1, guarantee: ExecutionGuarantee = "normal") -> str:
    """Return the machine that claims the task without faults. It depends on the seed and the submission."""
    return _simulate_without_faults(seed, guarantee)[0].machine


def test_task_starts_immediately_and_only_once() -> None:
    attempts = _simulate_without_faults(1, "normal")
    assert len(attempts) == 1
    assert attempts[0].started_s - SUBMITTED_AT_S < 0.1


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_task_of_a_killed_holder_is_taken_over_within_five_seconds(seed: int) -> None:
    fault = Crash(holder(seed), FAULT_AT_S, down_s=200.0, notice_s=60.0)
    first, second = attempts_after(fault, seed=seed)
    assert first.ended_s == FAULT_AT_S
    assert second.number == 2
    assert second.machine != first.machine
    assert second.started_s - FAULT_AT_S < 5.0


def test_restarted_holder_releases_its_task_promptly() -> None:
    first, second = attempts_after(Crash(holder(), FAULT_AT_S, down_s=1.0), lease_s=60.0)
    assert first.ended_s == FAULT_AT_S
    assert second.started_s - FAULT_AT_S < 8.0


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_isolated_holder_stops_before_the_takeover(seed: int) -> None:
    name = holder(seed)
    others = frozenset(NAMES) - {name}
    attempts = attempts_after(Partition(frozenset({name}), others, FAULT_AT_S, 100.0), seed=seed, stop=True)
    first, second = attempts[:2]
    assert first.machine == name
    assert first.ended_s is not None
    assert first.ended_s <= second.started_s
    assert second.machine in others
    assert len(attempts) == 2


@pytest.mark.slow
def test_isolated_holder_continues_if_the_policy_allows_it() -> None:
    name = holder()
    others = frozenset(NAMES) - {name}
    first, second = attempts_after(Partition(frozenset({name}), others, FAULT_AT_S, 32.0 + FAULT_AT_S))
    assert first.finished
    assert second.started_s < FAULT_AT_S + 5.0


@pytest.mark.slow
def test_at_most_once_does_not_start_again_after_its_holder_crashed() -> None:
    fault = Crash(holder(guarantee="at-most-once"), FAULT_AT_S, down_s=60.0)
    [only] = attempts_after(fault, guarantee="at-most-once")
    assert only.ended_s == FAULT_AT_S


@pytest.mark.slow
def test_no_takeover_from_an_online_holder() -> None:
    names = frozenset(NAMES)
    name = holder()
    bystander = min(names - {name})
    cut = Partition(frozenset({bystander}), frozenset({name}), FAULT_AT_S, FAULT_AT_S + 20.0)
    assert len(attempts_after(cut)) == 1  # the other peers relay what the bystander cannot receive directly


def test_checkers_detect_a_run_that_cannot_finish() -> None:
    """Verify that the checkers can fail, using a task that no machine can run."""
    settings = SwarmSettings(seed=1)

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(SUBMITTED_AT_S)
        op = independent_submit(swarm.blob("founder"), 1)
        impossible = replace(op, tasks=(replace(op.tasks[0], labels=("nobody-has-this",)),))
        swarm.submit("founder", impossible)
        await swarm.wait_for_quiescence()

    with pytest.raises(CheckFailed, match="job0 of"):
        Swarm(settings, [Member("founder"), Member("m1")]).run(scenario)


def test_single_member_completes_careful_tasks() -> None:
    swarm = Swarm(SwarmSettings(seed=1, work=LONG, lease_s=3.0), [Member("founder")])

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(SUBMITTED_AT_S)
        swarm.submit("founder", make_single_task_op(swarm, "careful"))
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    assert [attempt.finished for attempt in swarm.journal.attempts] == [True]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_holder_stops_in_time_during_an_undetected_partition(seed: int) -> None:
    """As with an unplugged cable, the connections appear to be up for fifteen seconds."""
    name = holder(seed)
    others = frozenset(NAMES) - {name}
    cut = Partition(frozenset({name}), others, FAULT_AT_S, 100.0, notice_s=15.0)
    first, second = attempts_after(cut, seed=seed, stop=True)[:2]
    assert first.machine == name
    assert first.ended_s is not None
    assert first.ended_s <= second.started_s


@pytest.mark.slow
def test_task_that_crashes_two_daemons_is_not_retried_again() -> None:
    swarm = Swarm(SwarmSettings(work=LONG, lease_s=3.0), [Member(name, slots=1) for name in NAMES])
    record = swarm.journal.on_start

    async def take_down(machine: Machine) -> None:
        await trio.sleep(1.0)
        machine.kill()
        await trio.sleep(2.0)
        machine.allow_start()

    def start(attempt: Attempt) -> None:
        record(attempt)
        swarm.start(take_down, swarm.machines[attempt.machine])

    swarm.journal.on_start = start

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(SUBMITTED_AT_S)
        swarm.submit("founder", make_single_task_op(swarm))
        await swarm.until(FAULT_AT_S + 60)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)
        state = swarm.machines["founder"].replica.state
        assert [run.get_status(state.authority) for run in state.runs] == ["failure"]

    swarm.run(scenario)
    assert len({attempt.machine for attempt in swarm.journal.attempts}) == 2
