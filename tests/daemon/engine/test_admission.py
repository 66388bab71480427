"""Tests for step admission: which steps may start, and why the others wait."""

import sys
from collections.abc import Mapping
from types import FrameType
from typing import Any

import pytest

from coterie.engine.admission.admission import RESERVE_AFTER_S, InsufficientCapacity, StepAdmission, StepRequest
from coterie.engine.admission.limits import EXACT_POOLS_MAX, IDLE_MAX
from coterie_protocols.errors import UserError

AGEING_S = 60.0


def make_request(
    name: str,
    *,
    workflow: str = "",
    priority: float = 3.0,
    since_s: float = 0.0,
    key: str = "",
    **resources: float,
) -> StepRequest:
    """Build a request from a short name: `a7` is step 7 of execution `a`."""
    execution, position = name[0], int(name[1:])
    return StepRequest(
        (execution, position), workflow or execution, execution, priority, since_s, resources or None, key
    )


def offer(admission: StepAdmission, *names: str, **fields: Any) -> None:
    for name in names:
        admission.offer(make_request(name, **fields))


def admit(admission: StepAdmission, now_s: float = 0.0) -> list[str]:
    return [f"{admitted.ticket[0]}{admitted.ticket[1]}" for admitted in admission.admit(now_s)]


def end(admission: StepAdmission, name: str, now_s: float = 0.0) -> list[str]:
    admission.release((name[0], int(name[1:])))
    return admit(admission, now_s)


def explain_wait(admission: StepAdmission, name: str) -> str:
    return admission.explain_wait((name[0], int(name[1:])))


# --- capacity ---


def test_admits_steps_up_to_capacity() -> None:
    admission = StepAdmission(2)
    offer(admission, "a1", "a2", "a3")
    assert admit(admission) == ["a1", "a2"]
    assert admit(admission) == []
    assert (admission.running, admission.waiting) == (2, 1)
    assert explain_wait(admission, "a3") == "waiting for a free slot: 2 of 2 steps running"
    assert end(admission, "a1") == ["a3"]
    assert (admission.running, admission.waiting) == (2, 0)


def test_reports_waiting_before_the_first_admit_call() -> None:
    admission = StepAdmission(2)
    offer(admission, "a1")
    assert explain_wait(admission, "a1") == "waiting in the queue"
    assert admit(admission) == ["a1"]
    assert explain_wait(admission, "a1") == ""
    assert explain_wait(admission, "b1") == ""


@pytest.mark.parametrize(("capacity", "ageing_s"), [(0, 60.0), (1, 0.0), (1, float("inf")), (1, float("nan"))])
def test_rejects_invalid_limits(capacity: int, ageing_s: float) -> None:
    with pytest.raises(ValueError, match="must be positive"):
        StepAdmission(capacity, ageing_s=ageing_s)


def test_rejects_a_duplicate_ticket() -> None:
    admission = StepAdmission(1)
    offer(admission, "a1", "a2")
    admit(admission)
    for name in ("a1", "a2"):
        with pytest.raises(ValueError, match=f"run a step {name[1:]} is already queued or running"):
            offer(admission, name)
    with pytest.raises(KeyError):
        admission.release(("a", 2))


def test_request_can_be_offered_again_after_release_or_withdrawal() -> None:
    admission = StepAdmission(1)
    repeated, other = make_request("a1"), make_request("a2")
    admission.offer(repeated)
    admission.offer(other)
    assert admission.withdraw(("a", 1))
    admission.offer(repeated)
    assert admit(admission) == ["a2"]
    assert end(admission, "a2") == ["a1"]
    assert end(admission, "a1") == []
    admission.offer(repeated)
    assert admit(admission) == ["a1"]


def test_withdrawn_requests_never_start() -> None:
    admission = StepAdmission(1)
    offer(admission, "a1", "a2", "a3")
    assert admission.withdraw(("a", 1))
    assert not admission.withdraw(("a", 1))
    assert admit(admission) == ["a2"]
    assert not admission.withdraw(("a", 2))
    assert admission.waiting == 1


# --- ordering ---


def test_oldest_ready_step_of_an_execution_starts_first() -> None:
    admission = StepAdmission(1)
    offer(admission, "a1", since_s=2.0)
    offer(admission, "a2", since_s=1.0)
    offer(admission, "a3", since_s=3.0)
    offer(admission, "a4", since_s=0.5)
    assert admit(admission, 4.0) == ["a4"]
    assert [*end(admission, "a4"), *end(admission, "a2"), *end(admission, "a1")] == ["a2", "a1", "a3"]


def test_lower_priority_value_starts_first_regardless_of_backlog() -> None:
    admission = StepAdmission(1)
    offer(admission, *(f"a{n}" for n in range(5)), priority=3.0, since_s=0.0)
    offer(admission, "a7", priority=1.0, since_s=1000.0)
    offer(admission, "b1", priority=2.0, since_s=1000.0)
    admission.offer(make_request("c1", priority=9.0, since_s=1000.0))
    assert admit(admission, 10.0) == ["a7"]
    assert end(admission, "a7", 10.0) == ["b1"]
    assert end(admission, "b1", 10.0) == ["a0"]


def test_fractional_priority_counts_as_waiting_time_within_a_class() -> None:
    admission = StepAdmission(1, ageing_s=AGEING_S)
    offer(admission, "a1", priority=3.5, since_s=0.0)
    offer(admission, "a2", priority=3.0, since_s=29.0)
    offer(admission, "a3", priority=3.0, since_s=31.0)
    assert admit(admission, 32.0) == ["a2"]
    assert end(admission, "a2", 32.0) == ["a1"]


def test_starved_priority_class_is_promoted() -> None:
    admission = StepAdmission(1, ageing_s=AGEING_S)
    offer(admission, *(f"a{n}" for n in range(20)), priority=1.0)
    offer(admission, *(f"b{n}" for n in range(3)), priority=3.0)
    (current,) = admit(admission, 0.0)
    started: list[str] = []
    for second in range(10, 301, 10):
        (current,) = end(admission, current, float(second)) or ["a19"]
        started.append(current)
        if len(started) == 20:
            break
    # Two classes lower: one start every two minutes, while class 1 is served every ten seconds.
    assert started.index("b0") == 11
    assert "b1" not in started


def test_out_of_range_priorities_are_clamped() -> None:
    admission = StepAdmission(1)
    offer(admission, "a1", priority=1e6)
    offer(admission, "a2", priority=-1e6)
    offer(admission, "a3", priority=0.0)
    assert admit(admission) == ["a2"]
    assert end(admission, "a2") == ["a3"]
    assert end(admission, "a3") == ["a1"]


def test_a_short_run_does_not_wait_for_a_long_one() -> None:
    admission = StepAdmission(4)
    offer(admission, *(f"a{n}" for n in range(1000)), since_s=0.0)
    assert admit(admission) == ["a0", "a1", "a2", "a3"]
    offer(admission, "b1", "b2", "b3", since_s=3600.0)
    assert end(admission, "a0") == ["b1"]
    assert end(admission, "a1") == ["b2"]
    assert end(admission, "a2") == ["a4"]  # two each
    assert end(admission, "b1") == ["b3"]


def test_executions_share_the_slots_of_their_workflow() -> None:
    admission = StepAdmission(4)
    offer(admission, *(f"a{n}" for n in range(9)), workflow="w")
    offer(admission, *(f"b{n}" for n in range(9)), workflow="w")
    offer(admission, *(f"c{n}" for n in range(9)), workflow="v")
    assert sorted(name[0] for name in admit(admission)) == ["a", "b", "c", "c"]


def test_single_slot_is_assigned_round_robin() -> None:
    admission = StepAdmission(1)
    for execution in "abc":
        offer(admission, *(f"{execution}{n}" for n in range(3)))
    (current,) = admit(admission)
    order = [current]
    while started := end(admission, current):
        (current,) = started
        order.append(current)
    assert order == ["a0", "b0", "c0", "a1", "b1", "c1", "a2", "b2", "c2"]


# --- workflow and execution limits ---


def test_enforces_execution_limit() -> None:
    admission = StepAdmission(10)
    admission.set_limit("a", 2)
    offer(admission, "a1", "a2", "a3", workflow="w")
    offer(admission, "b1", "b2", "b3", workflow="w")
    assert sorted(admit(admission)) == ["a1", "a2", "b1", "b2", "b3"]
    assert explain_wait(admission, "a3") == "waiting for the run limit of 2: a has 2 steps running"
    assert end(admission, "b1") == []
    assert end(admission, "a1") == ["a3"]


def test_enforces_workflow_limit() -> None:
    admission = StepAdmission(10)
    offer(admission, "a1", "a2", workflow="w")
    offer(admission, "b1", "b2", workflow="w")
    offer(admission, "c1", "c2", workflow="v", cpu=0.0)
    admission.set_limit("w", 2)
    assert sorted(admit(admission)) == ["a1", "b1", "c1", "c2"]
    assert explain_wait(admission, "a2") == "waiting for the workflow limit of 2: w has 2 steps running"
    admission.set_limit("w", 3)
    assert admit(admission) == ["a2"]
    admission.set_limit("w", 0)
    assert admit(admission) == ["b2"]


def test_lowered_limit_applies_to_later_starts() -> None:
    admission = StepAdmission(10)
    offer(admission, "a1", "a2", "a3", "a4")
    admission.set_limit("a", 3)
    assert admit(admission) == ["a1", "a2", "a3"]
    admission.set_limit("a", 1)
    assert end(admission, "a1") == []
    assert end(admission, "a2") == []
    assert end(admission, "a3") == ["a4"]


def test_paused_execution_waits() -> None:
    admission = StepAdmission(10)
    admission.pause("a")
    offer(admission, "a1", "b1")
    assert admit(admission) == ["b1"]
    assert explain_wait(admission, "a1") == "waiting because run a is paused"
    admission.resume("a")
    admission.pause("b")
    offer(admission, "b2", "b3")
    assert admit(admission) == ["a1"]
    assert end(admission, "b1") == []
    admission.clear_limits("b")
    assert admit(admission) == ["b2", "b3"]


def test_clear_limits_removes_execution_limit() -> None:
    admission = StepAdmission(10)
    admission.set_limit("a", 1)
    admission.clear_limits("a")
    offer(admission, "a1", "a2")
    assert admit(admission) == ["a1", "a2"]


# --- resources ---


def test_resources_are_shared() -> None:
    admission = StepAdmission(10, {"cpu": 4.0, "memory": 8 * 2**30})
    offer(admission, "a1", "a2", cpu=1.5, memory=2**30)
    offer(admission, "a3", cpu=2.0, memory=2**29)
    assert admit(admission) == ["a1", "a2"]
    assert admission.used == {"cpu": 3.0, "memory": 2 * 2**30}
    assert explain_wait(admission, "a3") == "waiting for cpu: requested 2 of 4, 1 is free"
    offer(admission, "a4", cpu=0.5, memory=7 * 2**30)
    assert admit(admission) == []
    assert explain_wait(admission, "a4") == "waiting for memory: requested 7 GiB of 8 GiB, 6 GiB is free"
    assert end(admission, "a1") == ["a3"]
    assert end(admission, "a3") == ["a4"]
    assert end(admission, "a4") == []
    assert end(admission, "a2") == []
    assert admission.used == {"cpu": 0.0, "memory": 0.0}


def test_fractional_amounts_have_no_rounding_error() -> None:
    admission = StepAdmission(100, {"cpu": 1.0})
    offer(admission, *(f"a{n}" for n in range(11)), cpu=0.1)
    assert len(admit(admission)) == 10
    for n in range(10):
        end(admission, f"a{n}")
    end(admission, "a10")
    assert admission.used == {"cpu": 0.0}


@pytest.mark.parametrize(
    ("resources", "message", "hint"),
    [
        ({"cpu": 5.0}, "requests 5 of cpu, but this engine has only 4", "request less"),
        ({"disk": 2.0**31}, "requests 2 GiB of disk, but this engine has only 512 MiB", "request less"),
        ({"gpu": 1.0}, "requests gpu, which this engine does not have", "available resources: cpu, disk"),
    ],
)
def test_rejects_requests_that_exceed_total_resources(resources: Mapping[str, float], message: str, hint: str) -> None:
    admission = StepAdmission(10, {"cpu": 4.0, "disk": 2.0**29})
    with pytest.raises(InsufficientCapacity, match=message) as caught:
        offer(admission, "a1", **resources)
    assert hint in caught.value.hint
    assert admission.waiting == 0
    offer(admission, "a1")
    assert admit(admission) == ["a1"]


@pytest.mark.parametrize("amount", [-1.0, float("nan"), float("inf")])
def test_rejects_invalid_amounts(amount: float) -> None:
    with pytest.raises(UserError, match="invalid resource request"):
        offer(StepAdmission(1, {"cpu": 4.0}), "a1", cpu=amount)
    with pytest.raises(UserError, match="invalid engine capacity"):
        StepAdmission(1, {"cpu": amount})


def test_hint_explains_that_engine_has_no_resources() -> None:
    with pytest.raises(InsufficientCapacity) as caught:
        offer(StepAdmission(1), "a1", cpu=1.0)
    assert caught.value.hint.startswith("available resources: none; see EngineSettings(resources=...)")
    offer(StepAdmission(1), "a1", cpu=0.0)


def test_small_requests_do_not_starve_a_large_one() -> None:
    admission = StepAdmission(10, {"cpu": 2.0})
    offer(admission, *(f"a{n}" for n in range(2)), cpu=1.0)
    offer(admission, "b0", cpu=2.0)
    assert admit(admission, 0.0) == ["a0", "a1"]
    offer(admission, *(f"a{n}" for n in range(2, 100)), cpu=1.0)
    assert end(admission, "a0", 10.0) == ["a2"]
    assert end(admission, "a1", 10.0 + RESERVE_AFTER_S - 20.0) == ["a3"]
    assert end(admission, "a2", RESERVE_AFTER_S) == []
    assert explain_wait(admission, "b0") == "waiting for cpu: requested 2 of 2, 1 is free"
    assert explain_wait(admission, "a4") == (
        "waiting for cpu: requested 1 of 2, 1 is free but reserved for run b step 0, which has waited longer"
    )
    offer(admission, "c0")
    assert admit(admission, RESERVE_AFTER_S) == ["c0"]  # uses no reserved resource
    assert end(admission, "a3", RESERVE_AFTER_S) == ["b0"]
    assert explain_wait(admission, "a4") == "waiting for cpu: requested 1 of 2, 0 is free"
    assert end(admission, "b0", RESERVE_AFTER_S) == ["a4", "a5"]


def test_higher_priority_may_use_reserved_resources() -> None:
    admission = StepAdmission(10, {"cpu": 2.0}, ageing_s=1000.0)
    offer(admission, "a0", "a1", cpu=1.0)
    assert admit(admission, 0.0) == ["a0", "a1"]
    offer(admission, "b0", cpu=2.0, priority=5.0)
    offer(admission, "b1", cpu=1.0, priority=5.0)
    assert admit(admission, 0.0) == []
    assert end(admission, "a0", RESERVE_AFTER_S + 1.0) == []
    offer(admission, "c0", cpu=1.0, priority=1.0)
    assert admit(admission, RESERVE_AFTER_S + 1.0) == ["c0"]


def test_unreserved_resources_remain_available() -> None:
    admission = StepAdmission(10, {"cpu": 4.0, "disk": 1.0})
    offer(admission, "a0", disk=1.0)
    assert admit(admission, 0.0) == ["a0"]
    offer(admission, "b0", disk=1.0, cpu=2.0)
    assert admit(admission, 0.0) == []
    offer(admission, "a1", "a2", "a3", cpu=1.0)
    assert admit(admission, RESERVE_AFTER_S) == ["a1", "a2"]


def test_reserves_for_the_request_that_waited_longest() -> None:
    admission = StepAdmission(10, {"cpu": 4.0})
    offer(admission, "a0", cpu=1.0)
    assert admit(admission, 0.0) == ["a0"]
    offer(admission, "b0", cpu=4.0)
    assert admit(admission, 0.0) == []
    offer(admission, "c0", cpu=3.5)
    assert admit(admission, 1.0) == []
    offer(admission, "d0", cpu=1.0)
    assert admit(admission, RESERVE_AFTER_S + 1.0) == []
    assert end(admission, "a0", RESERVE_AFTER_S + 1.0) == ["b0"]


def test_many_distinct_requests_share_pools() -> None:
    admission = StepAdmission(10_000, {"cpu": 1000.0})
    request_count = 4 * EXACT_POOLS_MAX
    for n in range(request_count):
        offer(admission, f"a{n}", cpu=1000.0 - n)
    started = admit(admission)
    count = 0
    while started:
        count += len(started)
        assert admission.used["cpu"] <= 1000.0
        started = [name for running in started for name in end(admission, running)]
    assert count == request_count


# --- keys ---


def test_steps_of_one_key_run_one_at_a_time() -> None:
    admission = StepAdmission(10)
    offer(admission, "a1", "a2", "b1", key="db")
    offer(admission, "c1")
    assert admit(admission) == ["a1", "c1"]
    assert explain_wait(admission, "a2") == "waiting for key 'db': held by run a step 1"
    assert explain_wait(admission, "b1") == "waiting for key 'db': held by run a step 1"
    assert end(admission, "a1") == ["b1"]
    assert end(admission, "b1") == ["a2"]
    assert end(admission, "a2") == []


def test_steps_with_different_keys_run_concurrently() -> None:
    admission = StepAdmission(10)
    for n in range(3):
        offer(admission, f"a{n}", key=f"key {n}")
    assert len(admit(admission)) == 3


def test_key_goes_to_highest_priority() -> None:
    admission = StepAdmission(10)
    offer(admission, "a1", key="db")
    assert admit(admission) == ["a1"]
    offer(admission, "a2", "b2", key="db", priority=5.0)
    offer(admission, "a3", key="db", priority=1.0)
    assert admit(admission) == []
    assert end(admission, "a1") == ["a3"]
    assert end(admission, "a3") == ["b2"]


def test_higher_priority_request_replaces_key_candidate() -> None:
    admission = StepAdmission(1)
    offer(admission, "b1")
    assert admit(admission) == ["b1"]
    offer(admission, "a1", key="db", priority=5.0)
    offer(admission, "a2", key="db", priority=4.0)
    offer(admission, "a3", key="db", priority=6.0)
    assert explain_wait(admission, "a1") == "waiting for key 'db': run a step 2 is next"
    assert explain_wait(admission, "a2") == "waiting for a free slot: 1 of 1 steps running"
    assert end(admission, "b1") == ["a2"]


def test_paused_execution_does_not_block_a_key() -> None:
    admission = StepAdmission(10)
    offer(admission, "a1", "b1", key="db")
    admission.pause("a")
    assert admit(admission) == ["b1"]
    assert end(admission, "b1") == []
    admission.resume("a")
    assert admit(admission) == ["a1"]


def test_keyed_requests_can_be_withdrawn_in_any_state() -> None:
    admission = StepAdmission(10)
    offer(admission, "a1", "a2", "a3", "a4", key="db")
    assert admission.withdraw(("a", 1))  # the candidate
    assert admit(admission) == ["a2"]
    assert admission.withdraw(("a", 3))  # parked
    assert end(admission, "a2") == ["a4"]
    assert end(admission, "a4") == []
    offer(admission, "a5", key="db")
    assert admission.withdraw(("a", 5))
    assert admit(admission) == []
    offer(admission, "b5", key="db")
    assert admit(admission) == ["b5"]


# --- cost ---


def count_calls(work: Any) -> int:
    """Count the Python function calls that `work` makes."""
    count = 0

    def on_profile_event(frame: FrameType, event: str, arg: object) -> None:
        nonlocal count
        count += event == "call"

    before = sys.getprofile()
    sys.setprofile(on_profile_event)
    try:
        work()
    finally:
        sys.setprofile(before)
    return count


@pytest.mark.parametrize("waiting", [100, 10_000])
@pytest.mark.parametrize("blocked_by", ["key", "resource", "limit", "room"])
def test_blocked_requests_are_not_rescanned(waiting: int, blocked_by: str) -> None:
    admission = StepAdmission(1 if blocked_by == "room" else 10, {"cpu": 1.0})
    if blocked_by == "limit":
        admission.set_limit("a", 1)
    fields_by_cause: dict[str, dict[str, Any]] = {"key": {"key": "db"}, "resource": {"cpu": 1.0}}
    fields = fields_by_cause.get(blocked_by, {})
    for n in range(waiting):
        offer(admission, f"a{n}", **fields)
    assert admit(admission) == ["a0"]
    assert count_calls(lambda: admission.admit(0.0)) < 20
    assert count_calls(lambda: admission.release(("a", 0))) < 30
    assert count_calls(lambda: admission.admit(0.0)) < 60
    for n in range(2, waiting):
        admission.withdraw(("a", n))
    assert count_calls(lambda: admission.release(("a", 1))) < 30
    assert admission.waiting == 0


def test_idle_accounts_are_pruned() -> None:
    admission = StepAdmission(10)
    peak = 0
    for n in range(10 * IDLE_MAX):
        admission.offer(StepRequest((f"x{n}", 0), f"w{n}", f"x{n}", 3.0, 0.0, key=f"k{n}"))
        (started,) = admission.admit(0.0)
        admission.release(started.ticket)
        internals: Any = admission
        peak = max(peak, len(internals._accounts._executions), len(internals._accounts._workflows))
        assert not internals._keys
    assert peak <= IDLE_MAX


def test_accounts_with_waiting_requests_are_not_pruned() -> None:
    admission = StepAdmission(1, {"cpu": 1.0})
    offer(admission, "a0", key="db", cpu=1.0)
    offer(admission, "a1", key="db")
    offer(admission, "b1", key="db")
    assert admit(admission) == ["a0"]
    for n in range(3 * IDLE_MAX):
        admission.offer(StepRequest((f"x{n}", 0), f"w{n}", f"x{n}", 3.0, 0.0))
        admission.withdraw((f"x{n}", 0))
    admission.pause("b")
    assert end(admission, "a0") == ["a1"]
    assert end(admission, "a1") == []
    admission.resume("b")
    assert admit(admission) == ["b1"]
