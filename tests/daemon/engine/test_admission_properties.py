"""The admission keeps its limits, whatever is offered, withdrawn and released, in whatever order."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from coterie.engine.admission.admission import RESERVE_AFTER_S, StepAdmission, StepRequest

TOTAL = {"cpu": 4.0, "disk": 1.0}
EXECUTIONS = {"a": "w", "b": "w", "c": "v", "d": "u"}
"""The workflow of each execution."""

ASKS = (None, None, {"cpu": 1.0}, {"cpu": 4.0}, {"cpu": 0.3, "disk": 0.3}, {"disk": 1.0}, {"cpu": 0.0})

Wanted = dict[str, Any]
Operation = tuple[str, Any]

WANTS: st.SearchStrategy[Wanted] = st.fixed_dictionaries(
    {
        "execution": st.sampled_from(sorted(EXECUTIONS)),
        "priority": st.sampled_from([0.0, 3.0, 3.0, 3.0, 3.5, 9.0]),
        "key": st.sampled_from(["", "", "", "k", "l"]),
        "resources": st.sampled_from(ASKS),
    }
)
PLAIN: st.SearchStrategy[Wanted] = st.fixed_dictionaries({"execution": st.sampled_from(sorted(EXECUTIONS))})
NAMES = st.sampled_from([*EXECUTIONS, "w", "v"])


def operations(requests: st.SearchStrategy[Wanted]) -> st.SearchStrategy[list[Operation]]:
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
class House:
    """An admission, and what a simple mind knows of it."""

    room: int
    admission: StepAdmission = field(init=False)
    waiting: list[StepRequest] = field(default_factory=list[StepRequest])
    running: list[StepRequest] = field(default_factory=list[StepRequest])
    limits: dict[str, int] = field(default_factory=dict[str, int])
    paused: set[str] = field(default_factory=set[str])
    now_s: float = 0.0
    offered: int = 0

    def __post_init__(self) -> None:
        self.admission = StepAdmission(self.room, TOTAL, ageing_s=60.0)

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
        assert self.broken_limits() == []
        assert [request for request in self.waiting if not self.kept_back(request)] == []

    def limit(self, named: tuple[str, int]) -> None:
        name, most = named
        # What already runs may be more than a new limit allows; then the limit is what runs, and sinks with it.
        most = most and max(most, self.count(name))
        self.limits[name] = most
        self.admission.set_limit(name, most)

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

    def broken_limits(self) -> list[str]:
        keys = Counter(request.key for request in self.running if request.key)
        return [
            *(["room"] if len(self.running) > self.room else []),
            *(name for name, most in self.limits.items() if most and self.count(name) > most),
            *(name for name, total in TOTAL.items() if self.used(name) > total + 1e-6),
            *(key for key, count in keys.items() if count > 1),
        ]

    def kept_back(self, request: StepRequest) -> bool:
        """Is there a reason for which it waits?"""
        names = (request.execution, request.workflow)
        asked = (request.resources or {}).items()
        return (
            len(self.running) >= self.room
            or any(name in self.paused for name in names)
            or any(self.limits.get(name) and self.count(name) >= self.limits[name] for name in names)
            or any(request.key and other.key == request.key for other in self.running)
            or any(amount and self.used(name) + amount > TOTAL[name] + 1e-6 for name, amount in asked)
            or any(words in self.admission.explain_wait(request.ticket) for words in ("goes first", "kept for"))
        )

    def perform(self, operation: Operation) -> None:
        name, argument = operation
        if name == "offer":
            self.offer(**argument)
        else:
            getattr(self, name)(argument)
        assert self.admission.waiting == len(self.waiting)
        assert self.admission.running == len(self.running)


@given(st.integers(1, 6), operations(WANTS))
def test_limits_hold_and_nothing_waits_without_a_reason(room: int, what: list[Operation]) -> None:
    house = House(room)
    for operation in what:
        house.perform(operation)
    house.admit(0.0)


@given(st.integers(1, 6), operations(WANTS))
def test_with_finite_work_every_want_starts(room: int, what: list[Operation]) -> None:
    house = House(room)
    for operation in what:
        house.perform(operation)
    for name in list(house.paused):
        house.resume(name)
    steps = 2 * house.offered + 2
    for _ in range(steps):
        house.admit(1.0)
        house.release(0)
    assert house.waiting == []
    assert house.running == []
    assert set(house.admission.used.values()) == {0.0}


@given(st.integers(1, 6), operations(PLAIN))
def test_who_has_the_fewest_running_goes_first(room: int, what: list[Operation]) -> None:
    house = House(room)
    for operation in what:
        before = Counter[str]()
        for request in house.running:
            before.update((request.execution, request.workflow))
        waited, ran = list(house.waiting), len(house.running)
        house.perform(operation)
        for request in house.running[ran:] if operation[0] == "admit" else []:
            rivals = [each for each in waited if _may_start(house, each, before)]
            assert before[request.workflow] == min(before[each.workflow] for each in rivals)
            mine = [each for each in rivals if each.workflow == request.workflow]
            assert before[request.execution] == min(before[each.execution] for each in mine)
            assert request is min(
                (each for each in mine if each.execution == request.execution), key=lambda each: each.ticket[1]
            )
            waited.remove(request)
            before.update((request.execution, request.workflow))


def _may_start(house: House, request: StepRequest, running: Counter[str]) -> bool:
    names = (request.execution, request.workflow)
    full = any(house.limits.get(name) and running[name] >= house.limits[name] for name in names)
    return not full and not house.paused.intersection(names)


@given(st.lists(st.tuples(st.integers(0, 3), st.booleans()), min_size=1, max_size=200), st.integers(1, 4))
def test_two_with_enough_to_do_get_the_same(ends: list[tuple[int, bool]], half: int) -> None:
    """Whatever ends when, neither of two workflows is ever a full step behind in what it has running."""
    house = House(2 * half)
    for execution in ("c", "d"):
        for _ in range(300):
            house.offer(execution)
    house.admit(0.0)
    for number, _ in ends:
        house.release(number)
        house.admit(1.0)
        assert {house.count("v"), house.count("u")} == {half}


@given(st.integers(2, 6), st.lists(st.sampled_from([1.0, 3.0]), min_size=20, max_size=60))
def test_a_big_want_is_not_overtaken_for_ever(room: int, small: list[float]) -> None:
    """New small requests come without end, one whenever one ends; the big one starts all the same."""
    house = House(room)
    for _ in range(room + 1):
        house.offer("a", resources={"cpu": 1.0})
    house.admit(0.0)
    house.offer("c", resources={"cpu": 4.0})
    big = house.waiting[-1]
    for later_s in small * 3:
        house.offer("a", resources={"cpu": 1.0})
        house.release(0)
        house.admit(later_s)
        if big in house.running:
            break
    assert big in house.running
    assert house.now_s <= RESERVE_AFTER_S + 3.0 * (room + 1)
