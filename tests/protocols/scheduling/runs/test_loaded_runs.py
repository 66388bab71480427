"""Tests that finished runs are evicted from memory and reloaded transparently on access."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.clock.ops import Rules, Submit
from coterie_protocols.scheduling.runs.loaded_runs import RELOADED_MAX
from protocols.builders import EventBuilder, cancel, claim, done, key, run_of, spec, submit
from protocols.histories import History, Move, Observer, moves, random_moves


def ended_runs(count: int, *ops: Submit) -> EventBuilder:
    """Write `count` runs that member 1 submits and member 2 completes."""
    pen = EventBuilder()
    pen.join(2)
    for number in range(count):
        submission = pen.write(1, ops[number % len(ops)] if ops else submit())
        pen.write(2, done(run_of(submission), pen.write(2, claim(run_of(submission)))))
    return pen


def observed(pen: EventBuilder, loaded_max: int) -> Observer:
    """Return an observer that has received all events."""
    observer = Observer(pen.coterie, loaded_max=loaded_max)
    observer.receive_all(pen.events)
    return observer


def loaded(observer: Observer) -> int:
    """Return the number of runs whose records are in memory."""
    return sum(run.is_loaded for run in observer.state.runs)


@pytest.mark.slow
@given(moves, st.integers(0, 2**32))
def test_eviction_is_transparent(moves: list[Move], seed: int) -> None:
    history = History(moves)
    all_loaded, few_loaded = (Observer(history.pen.coterie, loaded_max=count) for count in (10_000, 0))
    for observer in (all_loaded, few_loaded):
        observer.receive_all(history.pen.events, Random(seed))
    assert few_loaded.look() == all_loaded.look()


@pytest.mark.slow
def test_eviction_is_transparent_in_a_long_history() -> None:
    history = History(random_moves(3, 600))
    all_loaded, few_loaded = (Observer(history.pen.coterie, loaded_max=count) for count in (10_000, 0))
    for observer in (all_loaded, few_loaded):
        observer.receive_all(history.pen.events)
    assert few_loaded.look() == all_loaded.look()


def test_summaries_do_not_reload_evicted_runs() -> None:
    observer = observed(ended_runs(20, submit(), submit(spec("t"), workflow="other.yml")), loaded_max=5)
    authority = observer.state.authority
    assert loaded(observer) <= 6
    assert [run.get_status(authority) for run in observer.state.runs] == ["success"] * 20
    assert {run.get_ended_ms(authority) for run in observer.state.runs} == {1_000}
    assert {run.origin.submitter for run in observer.state.runs} == {key(1).peer_id}
    assert observer.state.digest()
    assert loaded(observer) <= 6


def test_scanning_all_runs_keeps_memory_bounded() -> None:
    observer = observed(ended_runs(RELOADED_MAX + 20), loaded_max=0)
    assert all(run.submission.op.workflow == "ci.yml" for run in observer.state.runs)
    assert RELOADED_MAX <= loaded(observer) <= RELOADED_MAX + 1


def test_active_runs_stay_in_memory() -> None:
    pen = ended_runs(3)
    for _ in range(10):
        pen.write(1, submit())
    observer = observed(pen, loaded_max=0)
    assert loaded(observer) == 10


def test_a_run_stays_in_memory_until_its_events_are_saved() -> None:
    pen = ended_runs(3)
    observer = Observer(pen.coterie, loaded_max=0)
    for event in pen.events:
        for inserted in observer.clock.insert(event):
            observer.state.apply(inserted)
            observer.state.unload_ended()
    assert loaded(observer) == 3
    observer.stored.update((event.cid, event) for event in pen.events)
    observer.state.unload_ended()
    assert loaded(observer) == 0


def test_late_events_reload_the_records() -> None:
    pen = ended_runs(3)
    run = run_of(pen.events[2])
    observer = observed(pen, loaded_max=0)
    observer.receive(pen.write(1, cancel(run)))
    observer.receive(pen.write(2, claim(run, attempt=2, supersedes=pen.events[3])))
    assert observer.state.digest() == observed(pen, loaded_max=100).state.digest()


def test_join_does_not_reload_runs() -> None:
    pen = ended_runs(10)
    observer = observed(pen, loaded_max=0)
    assert observer.state.apply(pen.join(3)) == set()
    assert loaded(observer) == 0


def test_enabling_rules_touches_evicted_runs() -> None:
    pen = EventBuilder(rules=False)
    pen.join(2)
    submission = pen.write(1, submit())
    pen.write(2, done(run_of(submission), pen.write(2, claim(run_of(submission)))))
    observer = observed(pen, loaded_max=0)
    assert observer.state.apply(pen.write(1, Rules())) >= {(run_of(submission), None)}
