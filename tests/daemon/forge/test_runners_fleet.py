"""Tests the pure machine that decides how many runners there should be."""

import random

import pytest

from coterie.forge.runners.fleet import (
    BACKOFF_S_MAX,
    CONNECT_TIMEOUT_S,
    ORPHAN_S,
    SURPLUS_S,
    Fleet,
    Phase,
    RegisteredRunner,
    RunnerCapacity,
    ScalingDecision,
)
from coterie.forge.runners.messages import QueueUpdate

ROOM = RunnerCapacity(slots=4)


def fleet(demand: int, runners_max: int = 100, **options: bool) -> Fleet:
    made = Fleet(runners_max, **options)
    made.apply_update(QueueUpdate(demand))
    return made


def test_each_job_gets_a_runner_as_far_as_there_are_slots() -> None:
    assert fleet(3).reconcile(ROOM, {}, 0.0) == ScalingDecision(start=3)
    assert fleet(9).reconcile(ROOM, {}, 0.0) == ScalingDecision(start=4)
    assert fleet(9, runners_max=2).reconcile(ROOM, {}, 0.0) == ScalingDecision(start=2)


def test_runners_that_wait_for_a_machine_or_run_are_counted() -> None:
    assert fleet(3).reconcile(ROOM, {"a": "waiting", "b": "running", "c": "success"}, 0.0) == ScalingDecision(start=1)


def test_a_runner_that_ended_its_job_no_longer_counts_though_it_still_runs() -> None:
    it = fleet(1)
    it.apply_update(QueueUpdate(1, started=("a",), completed=("a",)))
    assert it.reconcile(ROOM, {"a": "running"}, 0.0) == ScalingDecision(start=1)


@pytest.mark.parametrize(("others", "capacity"), [(0, 4), (1, 3), (2, 2), (50, 2)])
def test_other_jobs_keep_half_of_the_slots_at_most(others: int, capacity: int) -> None:
    assert Fleet(100).compute_capacity(RunnerCapacity(4, others)) == capacity


def test_a_single_slot_goes_to_github_and_without_sharing_all_do() -> None:
    assert Fleet(100).compute_capacity(RunnerCapacity(1, 50)) == 1
    assert Fleet(100, shares_slots=False).compute_capacity(RunnerCapacity(4, 50)) == 4
    assert Fleet(100).compute_capacity(RunnerCapacity(0, 50)) == 0


def test_a_runner_without_a_job_stays_for_a_while_and_then_goes() -> None:
    it = fleet(2)
    it.apply_update(QueueUpdate(1, started=("busy",)))
    runners: dict[str, Phase] = {"busy": "running", "idle": "running"}
    assert it.reconcile(ROOM, runners, 0.0) == ScalingDecision()
    assert it.get_deadline(0.0) == SURPLUS_S
    assert it.reconcile(ROOM, runners, SURPLUS_S) == ScalingDecision(surplus=("idle",))


def test_a_new_job_takes_the_idle_runner_over() -> None:
    it = fleet(0)
    assert it.reconcile(ROOM, {"idle": "running"}, 0.0) == ScalingDecision()
    it.apply_update(QueueUpdate(1))
    assert it.reconcile(ROOM, {"idle": "running"}, SURPLUS_S) == ScalingDecision()
    it.apply_update(QueueUpdate(0))
    assert it.reconcile(ROOM, {"idle": "running"}, SURPLUS_S + 1.0) == ScalingDecision()  # it has a new while


def test_a_runner_that_no_machine_has_taken_goes_before_one_that_runs() -> None:
    it = fleet(1)
    runners: dict[str, Phase] = {"runs": "running", "waits": "waiting"}
    it.reconcile(ROOM, runners, 0.0)
    assert it.reconcile(ROOM, runners, SURPLUS_S) == ScalingDecision(surplus=("waits",))


def test_runners_that_fail_one_after_the_other_are_started_less_and_less_often() -> None:
    it, now, pauses = fleet(1), 0.0, []
    for number in range(12):
        it.record_start(name := f"runner-{number}")
        began = now
        while it.reconcile(ROOM, {name: "failure"}, now).start == 0:
            now = it.get_deadline(now)
        pauses.append(now - began)
    assert pauses[:4] == [0.0, 4.0, 8.0, 16.0]
    assert pauses[-1] == BACKOFF_S_MAX


def test_an_exit_code_of_zero_without_a_job_is_a_failure_too() -> None:
    it = fleet(1)
    it.record_start("a")
    it.reconcile(ROOM, {"a": "success"}, 0.0)
    assert it.failures == 1
    it.apply_update(QueueUpdate(1, completed=("b",)))
    assert it.failures == 0


def test_a_runner_that_ended_takes_its_job_along_until_the_queue_is_looked_at_again() -> None:
    it = fleet(1, reports_assignments=False)
    it.record_start("a")
    assert it.reconcile(ROOM, {"a": "success"}, 0.0) == ScalingDecision()
    it.apply_update(QueueUpdate(1))
    assert it.reconcile(ROOM, {"a": "success"}, 1.0) == ScalingDecision(start=1)


def test_a_short_job_leaves_no_spare_runner_while_the_message_of_its_end_is_on_its_way() -> None:
    it = fleet(1)
    it.record_start("a")
    it.apply_update(QueueUpdate(1, started=("a",)))
    assert it.reconcile(ROOM, {"a": "success"}, 0.0) == ScalingDecision()
    it.apply_update(QueueUpdate(1, completed=("a",)))  # and by now there is another job
    assert it.reconcile(ROOM, {"a": "success"}, 1.0) == ScalingDecision(start=1)


def test_a_runner_that_was_stopped_has_not_failed() -> None:
    it = fleet(1)
    it.record_start("a")
    it.reconcile(ROOM, {"a": "stopped"}, 0.0)
    assert it.failures == 0


def test_only_our_own_idle_and_lost_runners_are_orphans() -> None:
    registered = [
        RegisteredRunner(1, "coterie-ab-lost"),
        RegisteredRunner(2, "coterie-ab-busy", busy=True),
        RegisteredRunner(3, "coterie-ab-here"),
        RegisteredRunner(4, "coterie-cd-of-another-coterie"),
        RegisteredRunner(5, "build-server"),
    ]
    runners: dict[str, Phase] = {"coterie-ab-here": "waiting"}
    it = fleet(0)
    assert it.find_lost(registered, runners, "coterie-ab-", 0.0) == []
    assert it.find_lost(registered, runners, "coterie-ab-", ORPHAN_S) == registered[:1]


def test_a_runner_that_never_comes_to_its_server_is_lost_too() -> None:
    registered = [RegisteredRunner(1, "coterie-ab-hangs"), RegisteredRunner(2, "coterie-ab-came", online=True)]
    waits = RegisteredRunner(3, "coterie-ab-waits")
    runners: dict[str, Phase] = {"coterie-ab-hangs": "running", "coterie-ab-came": "running", waits.name: "waiting"}
    it = fleet(2)
    for now in (0.0, CONNECT_TIMEOUT_S - 1.0):
        assert it.find_lost([*registered, waits], runners, "coterie-ab-", now) == []
    assert it.find_lost([*registered, waits], runners, "coterie-ab-", CONNECT_TIMEOUT_S) == registered[:1]


@pytest.mark.parametrize("seed", range(50))
def test_every_job_is_run_whatever_is_lost_and_whoever_dies(seed: int) -> None:
    """Runners die, messages get lost, and now and then another machine goes on with what it finds."""
    chance = random.Random(seed)
    it, now, jobs, number = fleet(0), 0.0, 20, 0
    runners: dict[str, Phase] = {}
    while jobs:
        now += 1.0
        assert now < 20_000.0
        if chance.random() < 0.5:
            it.apply_update(QueueUpdate(jobs))
        if chance.random() < 0.02:
            it = fleet(jobs)
        step = it.reconcile(ROOM, runners, now)
        for _ in range(step.start):
            number += 1
            runners[f"r{number}"] = "waiting"
            it.record_start(f"r{number}")
        for name in step.surplus:
            runners[name] = "stopped"
        live = [name for name, phase in runners.items() if phase in ("waiting", "running")]
        assert len(live) <= ROOM.slots
        for name in live:
            if chance.random() < 0.2:
                died = chance.random() < 0.3
                runners[name] = "failure" if died else "success"
                jobs -= not died and jobs > 0
                if not died and chance.random() < 0.5:
                    it.apply_update(QueueUpdate(jobs, started=(name,), completed=(name,)))
