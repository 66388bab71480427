"""Tests that holders of concurrency groups that wait for each other do not wait forever."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Cancel, ConcurrencyGroup, TaskSpec
from coterie_protocols.scheduling.concurrency.deadlocks import break_deadlock
from coterie_protocols.workflow.planning.call_tasks import add_locks
from protocols.builders import EventBuilder, claim, done, run_of, spec, submit
from protocols.scheduling.concurrency.test_groups import complete_task, get_wait_reason
from protocols.scheduling.test_state import observe

A, B, C = (ConcurrencyGroup(name) for name in "abc")


def start_run(pen: EventBuilder, held: ConcurrencyGroup, needed: ConcurrencyGroup) -> Event:
    """Submit a run that holds one group, and whose job `t` is waiting for another."""
    submission = pen.write(1, submit(spec("build"), spec("t", "build", group=needed), group=held))
    complete_task(pen, submission, "build")
    return submission


@pytest.mark.parametrize("groups", [(A, B), (A, B, C)])
def test_any_member_may_cancel_the_job_of_the_oldest_run(groups: tuple[ConcurrencyGroup, ...]) -> None:
    pen = EventBuilder()
    pen.join(2, "work")
    runs = [start_run(pen, held, groups[(index + 1) % len(groups)]) for index, held in enumerate(groups)]
    state = observe(pen).state
    preemptions = [break_deadlock(state.groups, group.name, state.authority) for group in groups]
    oldest, blocker = map(run_of, runs[:2])
    reason = f"deadlock: concurrency group b is held by run {blocker}, which is waiting for run {oldest}"
    assert {(item.cancel, item.needs_owner) for item in preemptions} == {(Cancel(oldest, reason, "t", True), False)}
    pen.write(2, preemptions[0].cancel)
    state = observe(pen).state
    assert not get_wait_reason(state, runs[-1])
    assert not any(break_deadlock(state.groups, group.name, state.authority) for group in groups)


def test_chain_of_waiting_runs_is_not_a_deadlock() -> None:
    pen = EventBuilder()
    last, first = start_run(pen, B, C), start_run(pen, A, B)
    state = observe(pen).state
    assert get_wait_reason(state, first)
    assert not get_wait_reason(state, last)
    assert not any(break_deadlock(state.groups, name, state.authority) for name in "abc")


def build_called_tasks(call: str, held: ConcurrencyGroup, needed: ConcurrencyGroup) -> tuple[TaskSpec, TaskSpec]:
    lock, job = add_locks([spec(f"{call} job", group=needed)], [held])
    return replace(lock, id=f"{call} lock", job=f"{call} lock"), replace(job, needs=(f"{call} lock",))


def test_calls_of_one_run_deadlock() -> None:
    pen = EventBuilder()
    submission = pen.write(1, submit(*build_called_tasks("x", A, B), *build_called_tasks("y", B, A)))
    for lock in ("x lock", "y lock"):
        complete_task(pen, submission, lock)
    state = observe(pen).state
    preemption = break_deadlock(state.groups, "a", state.authority)
    assert (preemption.cancel.task, preemption.needs_owner) == ("x job", True)


def test_retried_job_of_a_run_that_lost_its_group_deadlocks() -> None:
    """Both runs have started during a partition, and the second has taken the job's group."""
    pen = EventBuilder()
    first = start_run(pen, A, B)
    second = run_of(pen.write(1, submit(spec("t", group=B), group=A, retries=1)))
    pen.write(1, done(second, pen.write(1, claim(second)), "failure"))
    state = observe(pen).state
    assert break_deadlock(state.groups, "b", state.authority).cancel.run == run_of(first)
