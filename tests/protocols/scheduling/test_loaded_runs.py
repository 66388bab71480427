"""Ended runs leave memory, and nobody can tell: their records are read again when somebody asks for them."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.clock.ops import Rules, Submit
from coterie_protocols.scheduling.loaded_runs import RELOADED_MAX
from protocols.building import Pen, cancel, claim, done, key, run_of, spec, submit
from protocols.histories import History, Move, Observer, moves, random_moves


def ended_runs(count: int, *ops: Submit) -> Pen:
    """Makes that many runs by member 1, done by member 2."""
    pen = Pen()
    pen.join(2)
    for number in range(count):
        submission = pen.write(1, ops[number % len(ops)] if ops else submit())
        pen.write(2, done(run_of(submission), pen.write(2, claim(run_of(submission)))))
    return pen


def observed(pen: Pen, loaded_max: int) -> Observer:
    """A peer that has heard of everything."""
    observer = Observer(pen.coterie, loaded_max=loaded_max)
    observer.receive_all(pen.events)
    return observer


def loaded(observer: Observer) -> int:
    """The number of runs whose records are in memory."""
    return sum(run.is_loaded for run in observer.state.runs)


@given(moves, st.integers(0, 2**32))
def test_nobody_can_tell_which_runs_are_in_memory(moves: list[Move], seed: int) -> None:
    history = History(moves)
    all_loaded, few_loaded = (Observer(history.pen.coterie, loaded_max=count) for count in (10_000, 0))
    for observer in (all_loaded, few_loaded):
        observer.receive_all(history.pen.events, Random(seed))
    assert few_loaded.look() == all_loaded.look()


def test_nor_in_a_long_history() -> None:
    history = History(random_moves(3, 600))
    all_loaded, few_loaded = (Observer(history.pen.coterie, loaded_max=count) for count in (10_000, 0))
    for observer in (all_loaded, few_loaded):
        observer.receive_all(history.pen.events)
    assert few_loaded.look() == all_loaded.look()


def test_ended_runs_leave_memory_and_what_is_asked_of_all_brings_none_back() -> None:
    observer = observed(ended_runs(20, submit(), submit(spec("t"), workflow="other.yml")), loaded_max=5)
    authority = observer.state.authority
    assert loaded(observer) <= 6
    assert [run.get_status(authority) for run in observer.state.runs] == ["success"] * 20
    assert {run.get_ended_ms(authority) for run in observer.state.runs} == {1_000}
    assert {run.origin.submitter for run in observer.state.runs} == {key(1).peer_id}
    assert observer.state.digest()
    assert loaded(observer) <= 6


def test_a_look_at_all_runs_keeps_few_in_memory() -> None:
    observer = observed(ended_runs(RELOADED_MAX + 20), loaded_max=0)
    assert all(run.submission.op.workflow == "ci.yml" for run in observer.state.runs)
    assert RELOADED_MAX <= loaded(observer) <= RELOADED_MAX + 1


def test_runs_that_go_on_stay_in_memory() -> None:
    pen = ended_runs(3)
    for _ in range(10):
        pen.write(1, submit())
    observer = observed(pen, loaded_max=0)
    assert loaded(observer) == 10


def test_a_run_stays_in_memory_until_its_events_are_saved() -> None:
    pen = ended_runs(3)
    observer = Observer(pen.coterie, loaded_max=0)
    for event in pen.events:
        for each in observer.clock.insert(event):
            observer.state.apply(each)
            observer.state.unload_ended()
    assert loaded(observer) == 3
    observer.stored.update((event.cid, event) for event in pen.events)
    observer.state.unload_ended()
    assert loaded(observer) == 0


def test_late_events_find_the_records_again() -> None:
    pen = ended_runs(3)
    run = run_of(pen.events[2])
    observer = observed(pen, loaded_max=0)
    observer.receive(pen.write(1, cancel(run)))
    observer.receive(pen.write(2, claim(run, attempt=2, supersedes=pen.events[3])))
    assert observer.state.digest() == observed(pen, loaded_max=100).state.digest()


def test_who_joins_brings_no_run_back() -> None:
    pen = ended_runs(10)
    observer = observed(pen, loaded_max=0)
    assert observer.state.apply(pen.join(3)) == set()
    assert loaded(observer) == 0


def test_other_rules_are_asked_about_every_run() -> None:
    pen = Pen(rules=False)
    pen.join(2)
    submission = pen.write(1, submit())
    pen.write(2, done(run_of(submission), pen.write(2, claim(run_of(submission)))))
    observer = observed(pen, loaded_max=0)
    assert observer.state.apply(pen.write(1, Rules())) >= {(run_of(submission), None)}
