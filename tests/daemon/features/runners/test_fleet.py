"""Tests for the pure state machine that decides how many runners to start and stop."""

import random

import pytest

from coterie.features.runners.fleet import (
    BACKOFF_S_MAX,
    COMPLETION_WAIT_S,
    CONNECT_TIMEOUT_S,
    ORPHAN_S,
    SURPLUS_S,
    Fleet,
    Phase,
    RegisteredRunner,
    RunnerCapacity,
    ScalingDecision,
)
from coterie.features.runners.messages import QueueUpdate

CAPACITY = RunnerCapacity(slots=4)


def make_fleet(demand: int, runners_max: int = 100, **options: bool) -> Fleet:
    fleet = Fleet(runners_max, **options)
    fleet.apply_update(QueueUpdate(demand))
    return fleet


def test_each_job_gets_a_runner_up_to_the_capacity() -> None:
    assert make_fleet(3).reconcile(CAPACITY, {}, 0.0) == ScalingDecision(start=3)
    assert make_fleet(9).reconcile(CAPACITY, {}, 0.0) == ScalingDecision(start=4)
    assert make_fleet(9, runners_max=2).reconcile(CAPACITY, {}, 0.0) == ScalingDecision(start=2)


def test_waiting_and_running_runners_are_counted() -> None:
    assert make_fleet(3).reconcile(CAPACITY, {"a": "waiting", "b": "running", "c": "success"}, 0.0) == ScalingDecision(
        start=1
    )


def test_a_runner_that_completed_its_job_is_not_counted() -> None:
    fleet = make_fleet(1)
    fleet.apply_update(QueueUpdate(1, started=("a",), completed=("a",)))
    assert fleet.reconcile(CAPACITY, {"a": "running"}, 0.0) == ScalingDecision(start=1)


@pytest.mark.parametrize(("others", "capacity"), [(0, 4), (1, 3), (2, 2), (50, 2)])
def test_other_jobs_reserve_at_most_half_of_the_slots(others: int, capacity: int) -> None:
    assert Fleet(100).compute_capacity(RunnerCapacity(4, others)) == capacity


def test_runners_get_a_single_slot_and_all_unshared_slots() -> None:
    assert Fleet(100).compute_capacity(RunnerCapacity(1, 50)) == 1
    assert Fleet(100, shares_slots=False).compute_capacity(RunnerCapacity(4, 50)) == 4
    assert Fleet(100).compute_capacity(RunnerCapacity(0, 50)) == 0


def test_an_idle_runner_is_stopped_after_a_grace_period() -> None:
    fleet = make_fleet(2)
    fleet.apply_update(QueueUpdate(1, started=("busy",)))
    runners: dict[str, Phase] = {"busy": "running", "idle": "running"}
    assert fleet.reconcile(CAPACITY, runners, 0.0) == ScalingDecision()
    assert fleet.get_deadline(0.0) == SURPLUS_S
    assert fleet.reconcile(CAPACITY, runners, SURPLUS_S) == ScalingDecision(surplus=("idle",))


def test_a_new_job_reuses_an_idle_runner() -> None:
    fleet = make_fleet(0)
    assert fleet.reconcile(CAPACITY, {"idle": "running"}, 0.0) == ScalingDecision()
    fleet.apply_update(QueueUpdate(1))
    assert fleet.reconcile(CAPACITY, {"idle": "running"}, SURPLUS_S) == ScalingDecision()
    fleet.apply_update(QueueUpdate(0))
    # The grace period has restarted.
    assert fleet.reconcile(CAPACITY, {"idle": "running"}, SURPLUS_S + 1.0) == ScalingDecision()


def test_waiting_runners_are_stopped_before_running_ones() -> None:
    fleet = make_fleet(1)
    runners: dict[str, Phase] = {"runs": "running", "waits": "waiting"}
    fleet.reconcile(CAPACITY, runners, 0.0)
    assert fleet.reconcile(CAPACITY, runners, SURPLUS_S) == ScalingDecision(surplus=("waits",))


def test_consecutive_runner_failures_back_off_exponentially() -> None:
    fleet, now, pauses = make_fleet(1), 0.0, []
    for number in range(12):
        fleet.record_start(name := f"runner-{number}")
        started_at = now
        while fleet.reconcile(CAPACITY, {name: "failure"}, now).start == 0:
            now = fleet.get_deadline(now)
        pauses.append(now - started_at)
    assert pauses[:4] == [0.0, 4.0, 8.0, 16.0]
    assert pauses[-1] == BACKOFF_S_MAX


def test_an_exit_code_of_zero_without_a_job_is_a_failure_too() -> None:
    fleet = make_fleet(1)
    fleet.record_start("a")
    fleet.reconcile(CAPACITY, {"a": "success"}, 0.0)
    assert (fleet.failures, fleet.get_deadline(0.0)) == (0, COMPLETION_WAIT_S)
    fleet.reconcile(CAPACITY, {"a": "success"}, COMPLETION_WAIT_S)
    assert fleet.failures == 1
    fleet.apply_update(QueueUpdate(1, completed=("b",)))
    assert fleet.failures == 0


def test_a_finished_runner_reduces_demand_until_the_next_update() -> None:
    fleet = make_fleet(1, reports_assignments=False)
    fleet.record_start("a")
    assert fleet.reconcile(CAPACITY, {"a": "success"}, 0.0) == ScalingDecision()
    fleet.apply_update(QueueUpdate(1))
    assert fleet.reconcile(CAPACITY, {"a": "success"}, 1.0) == ScalingDecision(start=1)


def test_no_spare_runner_starts_while_a_completion_message_is_in_flight() -> None:
    fleet = make_fleet(1)
    fleet.record_start("a")
    fleet.apply_update(QueueUpdate(1, started=("a",)))
    assert fleet.reconcile(CAPACITY, {"a": "success"}, 0.0) == ScalingDecision()
    fleet.apply_update(QueueUpdate(1, completed=("a",)))  # Another job has arrived in the meantime.
    assert fleet.reconcile(CAPACITY, {"a": "success"}, 1.0) == ScalingDecision(start=1)


def test_no_spare_runner_starts_if_a_runner_exits_before_any_message_about_its_job() -> None:
    fleet = make_fleet(1)
    fleet.record_start("a")
    for update in (QueueUpdate(1), QueueUpdate(1, started=("a",)), QueueUpdate(0, completed=("a",))):
        fleet.apply_update(update)
        assert fleet.reconcile(CAPACITY, {"a": "success"}, 0.0) == ScalingDecision()
        assert fleet.failures == 0


def test_a_lost_completion_message_delays_the_next_runner_only_briefly() -> None:
    fleet = make_fleet(1)
    fleet.record_start("a")
    fleet.apply_update(QueueUpdate(1, started=("a",)))
    fleet.reconcile(CAPACITY, {"a": "success"}, 0.0)
    assert fleet.reconcile(CAPACITY, {"a": "success"}, COMPLETION_WAIT_S) == ScalingDecision()
    fleet.apply_update(QueueUpdate(1))
    assert fleet.reconcile(CAPACITY, {"a": "success"}, COMPLETION_WAIT_S) == ScalingDecision(start=1)


def test_a_runner_that_was_stopped_has_not_failed() -> None:
    fleet = make_fleet(1)
    fleet.record_start("a")
    fleet.reconcile(CAPACITY, {"a": "stopped"}, 0.0)
    assert fleet.failures == 0


def test_only_own_idle_and_untracked_runners_are_orphans() -> None:
    registered = [
        RegisteredRunner(1, "coterie-ab-lost"),
        RegisteredRunner(2, "coterie-ab-busy", busy=True),
        RegisteredRunner(3, "coterie-ab-here"),
        RegisteredRunner(4, "coterie-cd-of-another-coterie"),
        RegisteredRunner(5, "build-server"),
    ]
    runners: dict[str, Phase] = {"coterie-ab-here": "waiting"}
    fleet = make_fleet(0)
    assert fleet.find_lost(registered, runners, "coterie-ab-", 0.0) == []
    assert fleet.find_lost(registered, runners, "coterie-ab-", ORPHAN_S) == registered[:1]


def test_a_runner_that_never_connects_is_lost() -> None:
    registered = [RegisteredRunner(1, "coterie-ab-hangs"), RegisteredRunner(2, "coterie-ab-came", online=True)]
    waits = RegisteredRunner(3, "coterie-ab-waits")
    runners: dict[str, Phase] = {"coterie-ab-hangs": "running", "coterie-ab-came": "running", waits.name: "waiting"}
    fleet = make_fleet(2)
    for now in (0.0, CONNECT_TIMEOUT_S - 1.0):
        assert fleet.find_lost([*registered, waits], runners, "coterie-ab-", now) == []
    assert fleet.find_lost([*registered, waits], runners, "coterie-ab-", CONNECT_TIMEOUT_S) == registered[:1]


@pytest.mark.parametrize("seed", range(50))
def test_every_job_runs_despite_random_failures(seed: int) -> None:
    """Runners crash, messages are lost, and another machine occasionally takes over."""
    rng = random.Random(seed)
    fleet, now, jobs, number = make_fleet(0), 0.0, 20, 0
    runners: dict[str, Phase] = {}
    while jobs:
        now += 1.0
        assert now < 20_000.0
        if rng.random() < 0.5:
            fleet.apply_update(QueueUpdate(jobs))
        if rng.random() < 0.02:
            fleet = make_fleet(jobs)
        step = fleet.reconcile(CAPACITY, runners, now)
        for _ in range(step.start):
            number += 1
            runners[f"r{number}"] = "waiting"
            fleet.record_start(f"r{number}")
        for name in step.surplus:
            runners[name] = "stopped"
        live = [name for name, phase in runners.items() if phase in ("waiting", "running")]
        assert len(live) <= CAPACITY.slots
        for name in live:
            if rng.random() < 0.2:
                died = rng.random() < 0.3
                runners[name] = "failure" if died else "success"
                jobs -= not died and jobs > 0
                if not died and rng.random() < 0.5:
                    fleet.apply_update(QueueUpdate(jobs, started=(name,), completed=(name,)))
