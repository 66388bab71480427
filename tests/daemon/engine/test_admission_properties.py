"""Property tests: step admission enforces its limits for any sequence of offers, withdrawals and releases."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.engine.admission.admission import RESERVE_AFTER_S, StepAdmission, StepRequest

TOTAL = {"cpu": 4.0, "disk": 1.0}
EXECUTIONS = {"a": "w", "b": "w", "c": "v", "d": "u"}
"""The workflow of each execution."""

RESOURCE_REQUESTS = (None, None, {"cpu": 1.0}, {"cpu": 4.0}, {"cpu": 0.3, "disk": 0.3}, {"disk": 1.0}, {"cpu": 0.0})

RequestFields = dict[str, Any]
Operation = tuple[str, Any]

REQUESTS: st.SearchStrategy[RequestFields] = st.fixed_dictionaries(
    {
        "execution": st.sampled_from(sorted(EXECUTIONS)),
        "priority": st.sampled_from([0.0, 3.0, 3.0, 3.0, 3.5, 9.0]),
        "key": st.sampled_from(["", "", "", "k", "l"]),
        "resources": st.sampled_from(RESOURCE_REQUESTS),
    }
)
PLAIN_REQUESTS: st.SearchStrategy[RequestFields] = st.fixed_dictionaries(
    {"execution": st.sampled_from(sorted(EXECUTIONS))}
)
NAMES = st.sampled_from([*EXECUTIONS, "w", "v"])


def operations(requests: st.SearchStrategy[RequestFields]) -> st.SearchStrategy[list[Operation]]:
    return st.lists(
        st.one_of(
            st.tuples(st.just("offer"), requests),
            st.tuples(st.just("offer"), requests),
            st.tuples(st.just("withdraw"), st.integers(0, 50)),
            st.tuples(st.just("release"), st.integers(0, 50)),
            st.tuples(st.just("admit"), st.sampled_from([0.0, 1.0, RESERVE_AFTER_S, 100.0])),
            st.tuples(st.just("limit"), st.tuples(NAMES, st.integers(0, 2))),
            st.tuples(st.just("pause"), NAMES),
            st.tuples(st.just("resume"), NAMES),
        ),
        max_size=60,
    )


@dataclass
class AdmissionHarness:
    """A `StepAdmission` together with a simple reference model of its state."""

    capacity: int
    admission: StepAdmission = field(init=False)
    waiting: list[StepRequest] = field(default_factory=list[StepRequest])
    running: list[StepRequest] = field(default_factory=list[StepRequest])
    limits: dict[str, int] = field(default_factory=dict[str, int])
    paused: set[str] = field(default_factory=set[str])
    now_s: float = 0.0
    offered: int = 0

    def __post_init__(self) -> None:
        self.admission = StepAdmission(self.capacity, TOTAL, ageing_s=60.0)

    def offer(
        self, execution: str, priority: float = 3.0, key: str = "", resources: dict[str, float] | None = None
    ) -> None:
        self.offered += 1
        request = StepRequest(
            (execution, self.offered), EXECUTIONS[execution], execution, priority, self.now_s, resources, key
        )
        self.admission.offer(request)
        self.waiting.append(request)

    def withdraw(self, number: int) -> None:
        if self.waiting:
            request = self.waiting.pop(number % len(self.waiting))
            assert self.admission.withdraw(request.ticket)

    def release(self, number: int) -> None:
        if self.running:
            self.admission.release(self.running.pop(number % len(self.running)).ticket)

    def admit(self, later_s: float) -> None:
        self.now_s += later_s
        for request in self.admission.admit(self.now_s):
            self.waiting.remove(request)
            self.running.append(request)
        assert self.find_exceeded_limits() == []
        assert [request for request in self.waiting if not self.is_blocked(request)] == []

    def limit(self, name_and_limit: tuple[str, int]) -> None:
        name, limit = name_and_limit
        # Never set a limit below the number of running steps, which the invariant check would report as a violation.
        limit = limit and max(limit, self.count(name))
        self.limits[name] = limit
        self.admission.set_limit(name, limit)

    def pause(self, name: str) -> None:
        self.paused.add(name)
        self.admission.pause(name)

    def resume(self, name: str) -> None:
        self.paused.discard(name)
        self.admission.resume(name)

    def count(self, name: str) -> int:
        return sum(name in (request.execution, request.workflow) for request in self.running)

    def used(self, name: str) -> float:
        return sum((request.resources or {}).get(name, 0.0) for request in self.running)

    def find_exceeded_limits(self) -> list[str]:
        keys = Counter(request.key for request in self.running if request.key)
        return [
            *(["room"] if len(self.running) > self.capacity else []),
            *(name for name, limit in self.limits.items() if limit and self.count(name) > limit),
            *(name for name, total in TOTAL.items() if self.used(name) > total + 1e-6),
            *(key for key, count in keys.items() if count > 1),
        ]

    def is_blocked(self, request: StepRequest) -> bool:
        """Return whether the request has a valid reason to wait."""
        names = (request.execution, request.workflow)
        resources = (request.resources or {}).items()
        return (
            len(self.running) >= self.capacity
            or any(name in self.paused for name in names)
            or any(self.limits.get(name) and self.count(name) >= self.limits[name] for name in names)
            or any(request.key and other.key == request.key for other in self.running)
            or any(amount and self.used(name) + amount > TOTAL[name] + 1e-6 for name, amount in resources)
            or any(phrase in self.admission.explain_wait(request.ticket) for phrase in ("is next", "reserved for"))
        )

    def apply(self, operation: Operation) -> None:
        name, argument = operation
        if name == "offer":
            self.offer(**argument)
        else:
            getattr(self, name)(argument)
        assert self.admission.waiting == len(self.waiting)
        assert self.admission.running == len(self.running)


@given(st.integers(1, 6), operations(REQUESTS))
def test_limits_hold_and_nothing_waits_without_a_reason(capacity: int, script: list[Operation]) -> None:
    harness = AdmissionHarness(capacity)
    for operation in script:
        harness.apply(operation)
    harness.admit(0.0)


@given(st.integers(1, 6), operations(REQUESTS))
def test_every_request_starts_when_work_is_finite(capacity: int, script: list[Operation]) -> None:
    harness = AdmissionHarness(capacity)
    for operation in script:
        harness.apply(operation)
    for name in list(harness.paused):
        harness.resume(name)
    steps = 2 * harness.offered + 2
    for _ in range(steps):
        harness.admit(1.0)
        harness.release(0)
    assert harness.waiting == []
    assert harness.running == []
    assert set(harness.admission.used.values()) == {0.0}


@given(st.integers(1, 6), operations(PLAIN_REQUESTS))
def test_fewest_running_steps_goes_first(capacity: int, script: list[Operation]) -> None:
    harness = AdmissionHarness(capacity)
    for operation in script:
        before = Counter[str]()
        for request in harness.running:
            before.update((request.execution, request.workflow))
        waited, ran = list(harness.waiting), len(harness.running)
        harness.apply(operation)
        for request in harness.running[ran:] if operation[0] == "admit" else []:
            candidates = [other for other in waited if _may_start(harness, other, before)]
            assert before[request.workflow] == min(before[other.workflow] for other in candidates)
            same_workflow = [other for other in candidates if other.workflow == request.workflow]
            assert before[request.execution] == min(before[other.execution] for other in same_workflow)
            assert request is min(
                (other for other in same_workflow if other.execution == request.execution),
                key=lambda other: other.ticket[1],
            )
            waited.remove(request)
            before.update((request.execution, request.workflow))


def _may_start(harness: AdmissionHarness, request: StepRequest, running: Counter[str]) -> bool:
    names = (request.execution, request.workflow)
    full = any(harness.limits.get(name) and running[name] >= harness.limits[name] for name in names)
    return not full and not harness.paused.intersection(names)


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(0, 3), st.booleans()), min_size=1, max_size=200), st.integers(1, 4))
def test_two_busy_workflows_get_equal_shares(ends: list[tuple[int, bool]], half: int) -> None:
    """Two workflows keep the same number of running steps, regardless of the order in which steps end."""
    harness = AdmissionHarness(2 * half)
    for execution in ("c", "d"):
        for _ in range(300):
            harness.offer(execution)
    harness.admit(0.0)
    for number, _ in ends:
        harness.release(number)
        harness.admit(1.0)
        assert {harness.count("v"), harness.count("u")} == {half}


@pytest.mark.slow
@given(st.integers(2, 6), st.lists(st.sampled_from([1.0, 3.0]), min_size=20, max_size=60))
def test_large_request_is_not_starved(capacity: int, small: list[float]) -> None:
    """A large request starts even though a new small request arrives whenever one ends."""
    harness = AdmissionHarness(capacity)
    for _ in range(capacity + 1):
        harness.offer("a", resources={"cpu": 1.0})
    harness.admit(0.0)
    harness.offer("c", resources={"cpu": 4.0})
    big = harness.waiting[-1]
    for later_s in small * 3:
        harness.offer("a", resources={"cpu": 1.0})
        harness.release(0)
        harness.admit(later_s)
        if big in harness.running:
            break
    assert big in harness.running
    assert harness.now_s <= RESERVE_AFTER_S + 3.0 * (capacity + 1)
