"""Tests for which of its unsynced events a restored machine replays."""

from dataclasses import replace

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Op, Register, Rerun, Submit, TriggerKey
from coterie_protocols.replica.history.replay_after_restore import RestoreReplay
from protocols.builders import EventBuilder, cancel, claim, done, register, run_of, submit
from protocols.histories import Observer


def replay_lost_events(
    pen: EventBuilder, lost: list[Event], registered: tuple[str, ...] = ()
) -> tuple[Observer, RestoreReplay]:
    """Replay the lost events into a new clock of the founder that lacks them."""
    new = EventBuilder()
    new.join(2)

    def write(ops: tuple[Op, ...], ms: int) -> Event:
        return new.write(1, *ops, time_ms=ms)

    replay = RestoreReplay(write, {event.cid for event in lost}, registered)
    replay.replay(pen.events)
    observer = Observer(new.coterie)
    observer.receive_all(new.events)
    return observer, replay


def coterie() -> EventBuilder:
    pen = EventBuilder()
    pen.join(2)
    return pen


def test_runs_keep_their_results_regardless_of_worker() -> None:
    pen = coterie()
    submission = pen.write(1, submit(), time_ms=5_000)
    pen.write(2, done(run_of(submission), pen.write(2, claim(run_of(submission)))))
    observer, replay = replay_lost_events(pen, [submission])
    run = observer.state.run(replay.runs[run_of(submission)])
    assert run is not None
    assert run.get_status(observer.state.authority) == "success"
    assert run.submission is not None
    assert run.submission.header.time_ms == 5_000


def test_started_runs_reopen_and_cancelled_runs_stay_cancelled() -> None:
    pen = coterie()
    started, cancelled = pen.write(1, submit()), pen.write(1, submit())
    pen.write(1, claim(run_of(started)))
    pen.write(1, cancel(run_of(cancelled)))
    observer, replay = replay_lost_events(pen, [started, cancelled])
    runs = [observer.state.run(replay.runs[run_of(event)]) for event in (started, cancelled)]
    assert [run and run.get_status(observer.state.authority) for run in runs] == ["queued", "cancelled"]


def test_rerun_refers_to_the_replayed_run() -> None:
    pen = coterie()
    first = pen.write(1, submit())
    rerun_event = pen.write(1, replace(submit(), rerun=Rerun(run_of(first), 2)))
    observer, replay = replay_lost_events(pen, [first, rerun_event])
    run = observer.state.run(replay.runs[run_of(rerun_event)])
    assert run is not None
    assert run.submission is not None
    assert run.submission.op.rerun == Rerun(replay.runs[run_of(first)], 2)


def test_triggered_runs_and_existing_registrations_are_not_replayed() -> None:
    pen = coterie()
    lost = [
        pen.write(1, submit(occasion=TriggerKey("nightly", "1"))),
        pen.write(1, register("nightly")),
        pen.write(1, register("weekly")),
    ]
    synced = pen.write(1, submit())
    observer, replay = replay_lost_events(pen, lost, registered=("nightly",))
    assert not replay.runs
    assert observer.state.runs == ()
    assert run_of(synced) not in replay.runs
    assert set(observer.state.registrations) == {"weekly"}
    assert isinstance(synced.ops[0], Submit)
    assert isinstance(lost[2].ops[0], Register)
