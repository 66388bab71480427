"""Tests that an unrunnable run is cancelled after 35 days, counted from the end of its machine's isolation."""

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Cancel, RunId
from coterie_protocols.stimuli import DeadlineReached
from protocols.builders import EventBuilder, claim, run_of, spec, submit
from protocols.replica_harness import ReplicaHarness

DAY_MS = 86_400_000
DAY_S = 86_400.0
UNRUNNABLE = submit(spec("t", labels=("mainframe",)))


def coterie(*others: int) -> EventBuilder:
    """Create a coterie on the first day."""
    pen = EventBuilder()
    for other in others:
        pen.join(other)
    return pen


def cancelled(stage: ReplicaHarness, days: float = 0.1) -> dict[RunId, str]:
    """Advance time by `days`, and return the reason for each run that the peer has cancelled."""
    stage.now += days * DAY_S
    stage.handle(DeadlineReached())
    own = [event for event in stage.saved.values() if event.header.author == stage.peer]
    return {op.run: op.reason for event in own for op in event.ops if isinstance(op, Cancel)}


def status(stage: ReplicaHarness, run: RunId) -> str:
    """Return a run's status as the peer sees it."""
    state = stage.replica.state
    return state.run(run).get_status(state.authority)


def waiting(pen: EventBuilder, known_by: int) -> Event:
    """Write an unrunnable run by the founder, which another member receives on the second day."""
    submission = pen.write(1, UNRUNNABLE, time_ms=DAY_MS)
    pen.write(known_by, time_ms=2 * DAY_MS)
    return submission


def test_unrunnable_run_is_cancelled_after_35_days() -> None:
    pen = coterie(2)
    run = run_of(waiting(pen, known_by=2))
    stage = ReplicaHarness(pen, 1, wall_ms=36 * DAY_MS)
    assert cancelled(stage) == {}
    assert cancelled(stage, days=1) == {run: "no activity for 35 days"}
    assert status(stage, run) == "cancelled"


def test_idle_run_is_cancelled_in_a_single_member_coterie() -> None:
    pen = coterie()
    run = run_of(pen.write(1, UNRUNNABLE, time_ms=DAY_MS))
    assert cancelled(ReplicaHarness(pen, 1, wall_ms=37 * DAY_MS)).keys() == {run}


def test_admin_cancels_idle_runs_of_an_offline_member() -> None:
    pen = coterie(2, 3)
    run = run_of(pen.write(2, UNRUNNABLE, time_ms=DAY_MS))
    pen.write(3, time_ms=DAY_MS)
    assert cancelled(ReplicaHarness(pen, 3, wall_ms=40 * DAY_MS)) == {}
    stage = ReplicaHarness(pen, 1, wall_ms=40 * DAY_MS)
    stage.connect(2)
    stage.now += 600
    stage.announce(2)
    assert cancelled(stage, days=0) == {}
    stage.disconnect(2)
    stage.wait(60)
    assert cancelled(stage).keys() == {run}


def test_unsynced_run_is_not_cancelled() -> None:
    pen = coterie(2)
    run = run_of(pen.write(1, submit(spec("t", labels=("gpu",))), time_ms=DAY_MS))
    stage = ReplicaHarness(pen, 1, wall_ms=400 * DAY_MS)
    assert cancelled(stage, days=1) == {}
    stage.connect(2)
    stage.sync_events(pen.write(2, time_ms=402 * DAY_MS), by=2)
    assert cancelled(stage, days=34) == {}
    assert cancelled(stage, days=2).keys() == {run}


def test_running_run_is_not_cancelled() -> None:
    stage = ReplicaHarness(coterie(), 1, wall_ms=DAY_MS)
    run, _ = stage.handle_submission(submit())
    assert cancelled(stage, days=60) == {}
    assert status(stage, run) == "running"


def test_expired_claim_does_not_keep_a_run_alive() -> None:
    pen = coterie(2)
    submission = pen.write(1, submit(spec("t", labels=("gpu",))), time_ms=DAY_MS)
    pen.write(2, claim(run_of(submission)), time_ms=2 * DAY_MS)
    stage = ReplicaHarness(pen, 1, wall_ms=40 * DAY_MS)
    stage.wait(60)  # the lease expires
    assert cancelled(stage).keys() == {run_of(submission)}
