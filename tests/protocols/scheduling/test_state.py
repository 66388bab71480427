"""Tests that the state depends only on the set of events and matches the reference implementation."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie_protocols.clock.event import Event
from coterie_protocols.merkle_clock import MerkleClock
from coterie_protocols.scheduling.state import Touched
from coterie_protocols.scheduling.tasks.task import TaskView
from protocols.builders import EventBuilder
from protocols.histories import COMPETING_CLAIMS, History, Move, Observer, moves, random_moves
from protocols.naive import ReferenceState

hard = settings(max_examples=60)


def observe(pen: EventBuilder, events: list[Event] | None = None) -> Observer:
    """Return an observer that has received all events in write order."""
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events if events is None else events)
    return observer


@pytest.mark.slow
@hard
@given(moves, st.integers(0, 2**32))
def test_order_and_duplication_change_nothing(moves: list[Move], seed: int) -> None:
    pen = History(moves).pen
    in_order, shuffled = Observer(pen.coterie), Observer(pen.coterie)
    for event in pen.events:
        in_order.receive(event)
        in_order.look()  # fills every cache, to expose missing invalidation
    shuffled.receive_all(pen.events, Random(seed), copies=2)
    assert in_order.clock.count == len({event.cid for event in pen.events})
    assert in_order.clock.pending_count == 0
    assert shuffled.look() == in_order.look()


@pytest.mark.slow
@hard
@given(moves)
def test_event_reports_every_task_that_it_changes(moves: list[Move]) -> None:
    pen = History(moves).pen
    observer = Observer(pen.coterie)
    for event in pen.events:
        before = views(observer)
        observer.receive(event)
        changed = {key for key, view in views(observer).items() if before.get(key) != view}
        whole = {run for run, task in observer.touched if task is None}
        assert {key for key in changed if key[0] not in whole} <= observer.touched


def views(observer: Observer) -> dict[Touched, TaskView]:
    """Return the peer's current view of all tasks."""
    state = observer.state
    return {(run.id, task): run.get_view(task, state.authority) for run in state.runs for task in run.specs}


@pytest.mark.slow
@hard
@given(moves)
def test_state_matches_the_naive_model(moves: list[Move]) -> None:
    compare_with_the_model(History(moves).pen)


@pytest.mark.parametrize("seed", range(30))
def test_long_histories_match_the_naive_model(seed: int) -> None:
    pen = History(random_moves(seed, 150 + seed % 2)).pen
    compare_with_the_model(pen)
    shuffled = Observer(pen.coterie)
    shuffled.receive_all(pen.events, Random(seed))
    assert shuffled.look() == observe(pen).look()


@pytest.mark.parametrize("seed", range(10))
def test_cancel_permissions_match_the_naive_model(seed: int) -> None:
    pen = History(random_moves(seed, 150 + seed % 2), COMPETING_CLAIMS).pen
    compare_with_the_model(pen)
    shuffled = Observer(pen.coterie)
    shuffled.receive_all(pen.events, Random(seed))
    assert shuffled.look() == observe(pen).look()


def compare_with_the_model(pen: EventBuilder) -> None:
    """Compare the members, runs and tasks with the reference implementation."""
    observer, model = observe(pen), ReferenceState(pen.events)
    assert observer.state.digest() == model.digest()
    assert {peer: member.roles for peer, member in observer.state.members.items()} == model.roles
    assert {run.id for run in observer.state.runs} == set(model.runs())
    assert {
        name: registration.header.cid for name, registration in observer.state.registrations.items()
    } == model.registered()
    for run in observer.state.runs:
        naive = model.run(run.id)
        assert bool(run.invalidation) == (run.id in model.void())
        assert list(run.specs.values()) == list(naive.tasks.values())
        for task in run.specs:
            view = run.get_view(task, observer.state.authority)
            task_state = view.state
            assert (
                task_state.phase,
                task_state.attempt,
                task_state.claim.cid if task_state.claim else None,
                task_state.done.header.cid if task_state.done else None,
                task_state.failures,
                task_state.lost,
            ) == naive.verdict(task)
            assert (view.status, view.ready) == model.fate(run.id, task)


@pytest.mark.slow
@hard
@given(moves, st.integers(0, 2**32))
def test_small_header_cache_gives_the_same_state(moves: list[Move], seed: int) -> None:
    pen = History(moves).pen
    small_cache = Observer(pen.coterie, recent_max=40)
    small_cache.receive_all(pen.events, Random(seed))
    assert small_cache.look() == observe(pen).look()


@hard
@given(moves, st.integers(0, 2**32), st.integers(0, 2**32))
def test_equal_frontiers_without_forks_are_equal_states(moves: list[Move], one: int, other: int) -> None:
    pen = History([move for move in moves if move[0] != "fork"]).pen
    first, second = Observer(pen.coterie), Observer(pen.coterie)
    for observer, seed in ((first, one), (second, other)):
        for event in Random(seed).sample(pen.events, len(pen.events) * 3 // 4):
            observer.receive(event)
    if first.clock.frontier == second.clock.frontier:
        assert first.state.digest() == second.state.digest()
        assert first.clock.fingerprint == second.clock.fingerprint
    else:
        assert first.clock.fingerprint != second.clock.fingerprint


@pytest.mark.slow
@hard
@given(moves)
def test_merkle_clock_round_trips_through_a_dict(moves: list[Move]) -> None:
    pen = History(moves).pen
    clock = MerkleClock(pen.coterie)
    for event in pen.events:
        clock.insert(event)
    again = MerkleClock.from_dict(clock.to_dict())
    assert (again.fingerprint, again.heads, again.frontier) == (clock.fingerprint, clock.heads, clock.frontier)
    again.verify()
