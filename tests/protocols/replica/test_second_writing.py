"""What a restored machine writes again of what it did alone, and what it leaves out."""

from dataclasses import replace

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Op, Register, Rerun, Submit, TriggerKey
from coterie_protocols.replica.replay_after_restore import RestoreReplay
from protocols.building import Pen, cancel, claim, done, register, run_of, submit
from protocols.histories import Observer


def written_again(pen: Pen, lost: list[Event], registered: tuple[str, ...] = ()) -> tuple[Observer, RestoreReplay]:
    """The founder's new clock, in which nothing of that happened."""
    new = Pen()
    new.join(2)

    def write(ops: tuple[Op, ...], ms: int) -> Event:
        return new.write(1, *ops, time_ms=ms)

    writing = RestoreReplay(write, {event.cid for event in lost}, registered)
    writing.replay(pen.events)
    observer = Observer(new.coterie)
    observer.receive_all(new.events)
    return observer, writing


def coterie() -> Pen:
    pen = Pen()
    pen.join(2)
    return pen


def test_runs_keep_their_results_whoever_worked_on_them() -> None:
    pen = coterie()
    submission = pen.write(1, submit(), time_ms=5_000)
    pen.write(2, done(run_of(submission), pen.write(2, claim(run_of(submission)))))
    observer, writing = written_again(pen, [submission])
    run = observer.state.run(writing.runs[run_of(submission)])
    assert run is not None
    assert run.get_status(observer.state.authority) == "success"
    assert run.submission is not None
    assert run.submission.header.time_ms == 5_000


def test_what_was_begun_is_open_again_and_what_was_cancelled_stays_so() -> None:
    pen = coterie()
    begun, cancelled = pen.write(1, submit()), pen.write(1, submit())
    pen.write(1, claim(run_of(begun)))
    pen.write(1, cancel(run_of(cancelled)))
    observer, writing = written_again(pen, [begun, cancelled])
    runs = [observer.state.run(writing.runs[run_of(event)]) for event in (begun, cancelled)]
    assert [run and run.get_status(observer.state.authority) for run in runs] == ["queued", "cancelled"]


def test_a_run_that_repeats_another_one_repeats_its_new_form() -> None:
    pen = coterie()
    first = pen.write(1, submit())
    again = pen.write(1, replace(submit(), rerun=Rerun(run_of(first), 2)))
    observer, writing = written_again(pen, [first, again])
    run = observer.state.run(writing.runs[run_of(again)])
    assert run is not None
    assert run.submission is not None
    assert run.submission.op.rerun == Rerun(writing.runs[run_of(first)], 2)


def test_others_have_the_runs_for_occasions_and_newer_workflows_of_their_own() -> None:
    pen = coterie()
    lost = [
        pen.write(1, submit(occasion=TriggerKey("nightly", "1"))),
        pen.write(1, register("nightly")),
        pen.write(1, register("weekly")),
    ]
    kept = pen.write(1, submit())
    observer, writing = written_again(pen, lost, registered=("nightly",))
    assert not writing.runs
    assert observer.state.runs == ()
    assert run_of(kept) not in writing.runs
    assert set(observer.state.registrations) == {"weekly"}
    assert isinstance(kept.ops[0], Submit)
    assert isinstance(lost[2].ops[0], Register)
