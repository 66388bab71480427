"""Tests for the fair-share queue and the step request queue."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.engine.admission.fair_share import FairShareQueue
from coterie.engine.admission.queues import GARBAGE_MAX, RequestQueue, StepRequest


class FakeMember:
    """A queue member that is its own account."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.running = 0

    @property
    def account(self) -> "FakeMember":
        return self


def test_member_with_fewest_running_goes_first() -> None:
    a, b, c = FakeMember("a"), FakeMember("b"), FakeMember("c")
    a.running, b.running, c.running = 2, 1, 3
    queue = FairShareQueue[FakeMember]()
    for member in (a, b, c):
        queue.join(member)
    assert queue.peek() is b
    b.running = 2
    queue.mark_changed(b)
    assert queue.peek() is a  # tied with b, which changed more recently
    queue.leave(a)
    assert queue.peek() is b


def test_changes_while_alone_in_the_queue_are_counted() -> None:
    a, b = FakeMember("a"), FakeMember("b")
    queue = FairShareQueue[FakeMember]()
    queue.join(a)
    queue.join(b)
    assert queue.peek() is a
    queue.leave(b)
    a.running = 3
    assert queue.peek() is a
    b.running = 1
    queue.join(b)
    assert queue.peek() is b


def test_empty_fair_share_queue() -> None:
    queue = FairShareQueue[FakeMember]()
    with pytest.raises(IndexError):
        queue.peek()
    queue.leave(FakeMember("a"))
    queue.mark_changed(FakeMember("a"))
    assert queue.size == 0


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(["join", "leave", "more", "less", "ask"]), st.integers(0, 4)), max_size=80))
def test_peek_always_returns_a_least_busy_member(operations: list[tuple[str, int]]) -> None:
    members = [FakeMember(name) for name in "abcde"]
    queued: set[FakeMember] = set()
    queue = FairShareQueue[FakeMember]()
    for verb, number in operations:
        member = members[number]
        match verb:
            case "join":
                queue.join(member)
                queued.add(member)
            case "leave":
                queue.leave(member)
                queued.discard(member)
            case "ask":
                if queued:
                    first = queue.peek()
                    assert first in queued
                    assert first.running == min(entry.running for entry in queued)
            case _:
                member.running += 1 if verb == "more" else -min(member.running, 1)
                queue.mark_changed(member)
        assert queue.size == len(queued)


def test_ties_rotate_round_robin() -> None:
    members = [FakeMember(name) for name in "abcd"]
    queue = FairShareQueue[FakeMember]()
    for member in members:
        queue.join(member)
    order: list[str] = []
    for _ in range(8):
        first = queue.peek()
        order.append(first.name)
        queue.mark_changed(first)
    assert "".join(order) == "abcdabcd"


def make_request(order: float, number: int) -> StepRequest:
    request = StepRequest(("x", number), "w", "x", 0.0, order)
    request.order, request.number = order, number
    return request


def drain(queue: RequestQueue) -> list[tuple[float, int]]:
    order: list[tuple[float, int]] = []
    while queue.waiting:
        first = queue.peek()
        queue.take(first)
        order.append((first.order, first.number))
    return order


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(["push", "take", "withdraw"]), st.integers(0, 20)), max_size=200))
def test_requests_are_ordered_despite_withdrawals(operations: list[tuple[str, int]]) -> None:
    queue, queued = RequestQueue(), list[StepRequest]()
    for number, (verb, drawn) in enumerate(operations):
        if verb == "push":
            queued.append(make_request(float(drawn), number))
            queue.push(queued[-1])
        elif queued and verb == "withdraw":
            queue.withdraw(queued.pop(drawn % len(queued)))
        elif queued:
            first = queue.peek()
            assert first is min(queued, key=lambda entry: (entry.order, entry.number))
            queue.take(first)
            queued.remove(first)
        assert queue.waiting == len(queued)
    assert drain(queue) == sorted((entry.order, entry.number) for entry in queued)


@pytest.mark.parametrize("descending", [False, True])
def test_garbage_is_bounded(descending: bool) -> None:
    queue = RequestQueue()
    internals: Any = queue
    requests = [make_request(float(-n if descending else n), n) for n in range(5000)]
    for entry in requests:
        queue.push(entry)
    for remaining, entry in zip(range(4999, -1, -1), requests[1::2] + requests[::2], strict=True):
        queue.withdraw(entry)
        assert len(internals._in_order) + len(internals._out_of_order) <= 2 * remaining + GARBAGE_MAX
        if remaining == 1000:
            break
    assert drain(queue) == sorted((entry.order, entry.number) for entry in requests[::2][-1000:])


def test_peek_on_an_empty_request_queue_raises() -> None:
    queue = RequestQueue()
    with pytest.raises(IndexError):
        queue.peek()
    for order in (2.0, 1.0):  # one in each half
        only = make_request(order, int(order))
        queue.push(only)
        assert queue.peek() is only
        queue.withdraw(only)
        with pytest.raises(IndexError):
            queue.peek()
