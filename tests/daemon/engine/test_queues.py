"""Members that share something take fair turns, and requests of steps wait in the queues made of these."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.engine.admission.fair_share import FairShareQueue
from coterie.engine.admission.queues import GARBAGE_MAX, RequestQueue, StepRequest


class Player:
    """A member that is its own account."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.running = 0

    @property
    def account(self) -> "Player":
        return self


def test_the_one_with_the_fewest_goes_first() -> None:
    a, b, c = Player("a"), Player("b"), Player("c")
    a.running, b.running, c.running = 2, 1, 3
    turns = FairShareQueue[Player]()
    for player in (a, b, c):
        turns.join(player)
    assert turns.peek() is b
    b.running = 2
    turns.mark_changed(b)
    assert turns.peek() is a  # as many as b, but b has moved since
    turns.leave(a)
    assert turns.peek() is b


def test_what_happened_while_it_was_alone_counts() -> None:
    a, b = Player("a"), Player("b")
    turns = FairShareQueue[Player]()
    turns.join(a)
    turns.join(b)
    assert turns.peek() is a
    turns.leave(b)
    a.running = 3
    assert turns.peek() is a
    b.running = 1
    turns.join(b)
    assert turns.peek() is b


def test_nobody_there() -> None:
    turns = FairShareQueue[Player]()
    with pytest.raises(IndexError):
        turns.peek()
    turns.leave(Player("a"))
    turns.mark_changed(Player("a"))
    assert turns.size == 0


@given(st.lists(st.tuples(st.sampled_from(["join", "leave", "more", "less", "ask"]), st.integers(0, 4)), max_size=80))
def test_it_is_always_one_of_those_with_the_fewest(what: list[tuple[str, int]]) -> None:
    players = [Player(name) for name in "abcde"]
    there: set[Player] = set()
    turns = FairShareQueue[Player]()
    for verb, number in what:
        player = players[number]
        match verb:
            case "join":
                turns.join(player)
                there.add(player)
            case "leave":
                turns.leave(player)
                there.discard(player)
            case "ask":
                if there:
                    first = turns.peek()
                    assert first in there
                    assert first.running == min(each.running for each in there)
            case _:
                player.running += 1 if verb == "more" else -min(player.running, 1)
                turns.mark_changed(player)
        assert turns.size == len(there)


def test_equals_go_round() -> None:
    players = [Player(name) for name in "abcd"]
    turns = FairShareQueue[Player]()
    for player in players:
        turns.join(player)
    order: list[str] = []
    for _ in range(8):
        first = turns.peek()
        order.append(first.name)
        turns.mark_changed(first)
    assert "".join(order) == "abcdabcd"


def request(order: float, number: int) -> StepRequest:
    made = StepRequest(("x", number), "w", "x", 0.0, order)
    made.order, made.number = order, number
    return made


def drained(queue: RequestQueue) -> list[tuple[float, int]]:
    order: list[tuple[float, int]] = []
    while queue.waiting:
        first = queue.peek()
        queue.take(first)
        order.append((first.order, first.number))
    return order


@given(st.lists(st.tuples(st.sampled_from(["push", "take", "withdraw"]), st.integers(0, 20)), max_size=200))
def test_they_come_out_in_order_whatever_was_withdrawn(what: list[tuple[str, int]]) -> None:
    queue, there = RequestQueue(), list[StepRequest]()
    for number, (verb, drawn) in enumerate(what):
        if verb == "push":
            there.append(request(float(drawn), number))
            queue.push(there[-1])
        elif there and verb == "withdraw":
            queue.withdraw(there.pop(drawn % len(there)))
        elif there:
            first = queue.peek()
            assert first is min(there, key=lambda each: (each.order, each.number))
            queue.take(first)
            there.remove(first)
        assert queue.waiting == len(there)
    assert drained(queue) == sorted((each.order, each.number) for each in there)


@pytest.mark.parametrize("descending", [False, True])
def test_garbage_is_bounded(descending: bool) -> None:
    queue = RequestQueue()
    inside: Any = queue
    requests = [request(float(-n if descending else n), n) for n in range(5000)]
    for each in requests:
        queue.push(each)
    for left, each in zip(range(4999, -1, -1), requests[1::2] + requests[::2], strict=True):
        queue.withdraw(each)
        assert len(inside._in_order) + len(inside._out_of_order) <= 2 * left + GARBAGE_MAX
        if left == 1000:
            break
    assert drained(queue) == sorted((each.order, each.number) for each in requests[::2][-1000:])


def test_an_empty_line_has_no_first() -> None:
    queue = RequestQueue()
    with pytest.raises(IndexError):
        queue.peek()
    for order in (2.0, 1.0):  # one in each half
        only = request(order, int(order))
        queue.push(only)
        assert queue.peek() is only
        queue.withdraw(only)
        with pytest.raises(IndexError):
            queue.peek()
